package rest_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"go.yaml.in/yaml/v3"

	"github.com/limpet-dev/limpet/api"
	"github.com/limpet-dev/limpet/transport/rest"
)

// apiContract contains the parts of api/openapi.yaml that answers are compared with.
type apiContract struct {
	Paths      map[string]map[string]yaml.Node
	Components struct {
		Schemas    map[string]*schema
		Responses  map[string]response
		Parameters map[string]parameter
	}

	mux        *http.ServeMux       // finds the pattern of a request
	operations map[string]operation // by method and path
}

type operation struct {
	OperationID string `yaml:"operationId"`
	RequestBody struct {
		Content map[string]mediaType
	} `yaml:"requestBody"`
	Responses map[string]response
}

type response struct {
	Ref     string `yaml:"$ref"`
	Content map[string]mediaType
}

type mediaType struct{ Schema *schema }

type schema struct {
	Ref        string `yaml:"$ref"`
	Type       string
	Format     string
	Enum       []string
	Minimum    *float64
	Required   []string
	Properties map[string]*schema
	Additional yaml.Node `yaml:"additionalProperties"`
	Items      *schema
	OneOf      []*schema `yaml:"oneOf"`
	MinItems   int       `yaml:"minItems"`
	MaxItems   *int      `yaml:"maxItems"`
}

// readContract returns the contract. All tests share it, so they must not change it.
func readContract(tb testing.TB) *apiContract {
	tb.Helper()
	c, err := parseContractOnce()
	if err != nil {
		tb.Fatal(err)
	}
	return c
}

var parseContractOnce = sync.OnceValues(parseContract)

func parseContract() (*apiContract, error) {
	text, err := os.ReadFile("../../api/openapi.yaml")
	if err != nil {
		return nil, err
	}
	c := &apiContract{mux: http.NewServeMux()}
	if err := yaml.Unmarshal(text, c); err != nil {
		return nil, err
	}
	for _, p := range rest.APIRoutePatterns() {
		c.mux.Handle(p, http.NotFoundHandler())
	}
	c.operations = map[string]operation{}
	for path, item := range c.Paths {
		for method, node := range item {
			if method == "parameters" || method == "summary" || method == "description" {
				continue
			}
			var op operation
			if err := node.Decode(&op); err != nil {
				return nil, fmt.Errorf("%s %s: %w", method, path, err)
			}
			c.operations[strings.ToUpper(method)+" "+path] = op
		}
	}
	return c, nil
}

// check reports an error if an answer does not match its description in api/openapi.yaml.
func (c *apiContract) check(tb testing.TB, r *http.Request, w *httptest.ResponseRecorder) {
	tb.Helper()
	if !strings.HasPrefix(r.URL.Path, "/api/v1/") {
		return
	}
	want := c.Components.Responses["Error"].Content["application/json"].Schema
	_, pattern := c.mux.Handler(r)
	op, known := c.operations[pattern]
	if w.Code == http.StatusNoContent {
		if _, said := op.Responses["204"]; !said || w.Body.Len() > 0 {
			tb.Errorf("%s %s: got status 204 with the body %q, want an empty body and an entry in the contract", r.Method, r.URL, w.Body)
		}
		return
	}
	if w.Code == http.StatusOK && w.Body.Len() == 0 && pattern == webhookCall {
		return // a webhook's answer can be empty with status 200, which senders such as Linear need instead of 204
	}
	if shared := op.Responses[strconv.Itoa(w.Code)].Ref; shared != "" {
		want = c.Components.Responses[path.Base(shared)].Content["application/json"].Schema
	}
	if _, said := op.Responses["200"].Content["text/event-stream"]; said && w.Header().Get("Content-Type") == "text/event-stream" {
		return
	}
	if w.Code == http.StatusOK {
		if !known {
			tb.Errorf("%s %s is served, but %q is not in the contract", r.Method, r.URL, pattern)
			return
		}
		for _, raw := range []string{"text/plain", "application/octet-stream"} {
			if _, said := op.Responses["200"].Content[raw]; said {
				return
			}
		}
		want = op.Responses["200"].Content["application/json"].Schema
	}
	var got any
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil {
		tb.Errorf("%s %s: got %.500s: %v", r.Method, r.URL, w.Body, err)
		return
	}
	for _, fault := range c.schemaMismatches("answer", want, got) {
		tb.Errorf("%s %s: %s", r.Method, r.URL, fault)
	}
}

// schemaMismatches lists the places where a value does not match its schema.
func (c *apiContract) schemaMismatches(at string, want *schema, got any) (out []string) {
	if want == nil {
		return []string{at + " has no schema"}
	}
	if want.Ref != "" {
		name := strings.TrimPrefix(want.Ref, "#/components/schemas/")
		return c.schemaMismatches(at, c.Components.Schemas[name], got)
	}
	for _, choice := range want.OneOf {
		mismatches := c.schemaMismatches(at, choice, got)
		if len(mismatches) == 0 {
			return nil
		}
		out = append(out, mismatches...)
	}
	if len(out) > 0 {
		return out
	}
	if want.Type == "" { // any value
		return nil
	}
	wrong := []string{fmt.Sprintf("%s is %.60v, want %s %s", at, got, want.Type, want.Format)}
	switch v := got.(type) {
	case map[string]any:
		if want.Type != "object" {
			return wrong
		}
		return c.objectMismatches(at, want, v)
	case []any:
		if want.Type != "array" || len(v) < want.MinItems || want.MaxItems != nil && len(v) > *want.MaxItems {
			return wrong
		}
		for i := range v {
			out = append(out, c.schemaMismatches(fmt.Sprintf("%s[%d]", at, i), want.Items, v[i])...)
		}
		return out
	case string:
		if want.Type != "string" || !matchesFormat(want.Format, v) || len(want.Enum) > 0 && !slices.Contains(want.Enum, v) {
			return wrong
		}
	case bool:
		if want.Type != "boolean" {
			return wrong
		}
	case float64:
		whole := v == math.Trunc(v)
		if want.Type != "number" && (want.Type != "integer" || !whole) || want.Minimum != nil && v < *want.Minimum {
			return wrong
		}
	default:
		return wrong
	}
	return nil
}

func (c *apiContract) objectMismatches(at string, want *schema, got map[string]any) (out []string) {
	for _, name := range want.Required {
		if _, ok := got[name]; !ok {
			out = append(out, at+"."+name+" is missing")
		}
	}
	for _, name := range slices.Sorted(maps.Keys(got)) {
		inner := at + "." + name
		if s, ok := want.Properties[name]; ok {
			out = append(out, c.schemaMismatches(inner, s, got[name])...)
			continue
		}
		if name == "warnings" { // the description of the contract allows this member in every answer
			continue
		}
		if want.Additional.Kind == yaml.ScalarNode { // the contract has "additionalProperties: true"
			continue
		}
		if want.Additional.IsZero() {
			out = append(out, inner+" is not in the contract")
			continue
		}
		var s schema
		if err := want.Additional.Decode(&s); err != nil {
			return append(out, err.Error())
		}
		out = append(out, c.schemaMismatches(inner, &s, got[name])...)
	}
	return out
}

func matchesFormat(format, text string) bool {
	switch format {
	case "date-time":
		_, err := time.Parse(time.RFC3339Nano, text)
		return err == nil
	case "uuid":
		return uuid.Validate(text) == nil
	}
	return true
}

func TestContractListsAllRoutes(t *testing.T) {
	c := readContract(t)
	ops := c.operations
	served := rest.APIRoutePatterns()
	for _, p := range served {
		if _, ok := ops[p]; !ok {
			t.Errorf("%s is served, but not in the contract", p)
		}
	}
	ids := map[string]string{}
	for p, op := range ops {
		if !slices.Contains(served, p) {
			t.Errorf("%s is in the contract, but not served", p)
		}
		if op.OperationID == "" || ids[op.OperationID] != "" {
			t.Errorf("%s has the operation ID %q, which is empty or also used by %q", p, op.OperationID, ids[op.OperationID])
		}
		ids[op.OperationID] = p
		_, none := op.Responses["204"]
		_, text := op.Responses["200"].Content["text/plain"]
		_, binary := op.Responses["200"].Content["application/octet-stream"]
		_, events := op.Responses["200"].Content["text/event-stream"]
		if op.Responses["200"].Content["application/json"].Schema == nil && !none && !text && !binary && !events || op.Responses["default"].Ref == "" {
			t.Errorf("%s has no schema for its answer, or no default response", p)
		}
		if op.OperationID == "restoreTask" {
			continue // writes, but the path contains all that it needs
		}
		hasBody := op.RequestBody.Content["application/json"].Schema != nil || op.RequestBody.Content["multipart/form-data"].Schema != nil
		if method, _, _ := strings.Cut(p, " "); (method != http.MethodGet && method != http.MethodDelete) != hasBody {
			t.Errorf("%s: only requests that write must have a body", p)
		}
	}
}

func TestContractSchemasAreConsistent(t *testing.T) {
	c := readContract(t)
	used := map[string]bool{}
	text, err := os.ReadFile("../../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	const prefix = `$ref: "#/components/schemas/`
	for rest := string(text); ; {
		_, after, ok := strings.Cut(rest, prefix)
		if !ok {
			break
		}
		name, _, _ := strings.Cut(after, `"`)
		used[name], rest = true, after
		if c.Components.Schemas[name] == nil {
			t.Errorf("the schema %s is used, but does not exist", name)
		}
	}
	for name, s := range c.Components.Schemas {
		if !used[name] {
			t.Errorf("the schema %s is not used", name)
		}
		for _, field := range s.Required {
			if s.Properties[field] == nil {
				t.Errorf("the schema %s requires %s, but does not describe it", name, field)
			}
		}
	}
}

// Strict validators refuse unknown keywords. In YAML's braces, an unquoted text with a comma also makes one, without a value.
func TestContractHasOnlyKeywordsOfJSONSchema(t *testing.T) {
	var contract map[string]any
	if err := yaml.Unmarshal([]byte(api.OpenAPI), &contract); err != nil {
		t.Fatal(err)
	}
	typeOfKeyword := map[string]string{ // "" if the keyword needs no type
		"$ref": "", "type": "", "description": "", "enum": "", "default": "", "format": "", "oneOf": "", "anyOf": "", "allOf": "",
		"properties": "object", "required": "object", "additionalProperties": "object", "minProperties": "object", "maxProperties": "object",
		"items": "array", "minItems": "array", "maxItems": "array", "minLength": "string", "maxLength": "string", "pattern": "string",
		"minimum": "integer number", "maximum": "integer number", "nullable": "object array string integer number boolean",
	}
	var visit func(at string, value any, isSchema bool)
	visit = func(at string, value any, isSchema bool) {
		list, _ := value.([]any)
		for _, item := range list {
			visit(at, item, isSchema)
		}
		members, _ := value.(map[string]any)
		for name, member := range members {
			types, isKnown := typeOfKeyword[name]
			ownType, _ := members["type"].(string)
			if member == nil || isSchema && (!isKnown || types != "" && !slices.Contains(strings.Fields(types), ownType)) {
				t.Errorf("%s has the keyword %q, which is unknown, has no value, or needs another type", at, name)
			}
			hasSchemas := at == "/components/schemas" || !isSchema && strings.HasSuffix(at, "/properties")
			visit(at+"/"+name, member, hasSchemas || name == "schema" || isSchema && name != "properties" && name != "default")
		}
	}
	visit("", contract, false)
}

func TestContractCheckFindsFaults(t *testing.T) {
	c := readContract(t)
	want := c.Components.Schemas["Tenant"]
	const head = `"metadata":{"id":"11111111-1111-4111-8111-111111111111","createdAt":"2030-01-01T00:00:00Z","updatedAt":"2030-01-01T00:00:00Z"}`
	for _, test := range []struct{ text, want string }{
		{`{` + head + `,"name":"a","slug":"a","version":"V1"}`, ""},
		{`{` + head + `,"name":"a","slug":"a"}`, "answer.version is missing"},
		{`{` + head + `,"name":1,"slug":"a","version":"V1"}`, "answer.name is 1, want string"},
		{`{` + head + `,"name":"a","slug":"a","version":"V2"}`, "answer.version is V2"},
		{`{` + head + `,"name":"a","slug":"a","version":"V1","more":1}`, "answer.more is not in the contract"},
		{`{"metadata":{"id":"x","createdAt":"","updatedAt":null},"name":"a","slug":"a","version":"V1"}`, "answer.metadata.createdAt"},
		{`[]`, "answer is []"},
	} {
		var got any
		if err := json.Unmarshal([]byte(test.text), &got); err != nil {
			t.Fatal(err)
		}
		faults := strings.Join(c.schemaMismatches("answer", want, got), "\n")
		if test.want == "" && faults != "" || !strings.Contains(faults, test.want) {
			t.Errorf("%s: got the faults %q, want %q", test.text, faults, test.want)
		}
	}
}

func TestContractAllowsErrorsWithTheStatusOfAFailedCall(t *testing.T) {
	c := readContract(t)
	want := c.Components.Responses["FailedCall"].Content["application/json"].Schema
	if faults := c.schemaMismatches("answer", want, map[string]any{"errors": []any{map[string]any{"description": "no"}}}); len(faults) > 0 {
		t.Error(faults)
	}
	if len(c.schemaMismatches("answer", want, map[string]any{})) == 0 {
		t.Error("the schema allows an empty object")
	}
}
