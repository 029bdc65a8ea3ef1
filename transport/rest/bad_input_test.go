package rest_test

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// parameter is a parameter in a path or query.
type parameter struct {
	Ref  string `yaml:"$ref"`
	Name string
	In   string
}

// parameters returns the names of an operation's parameters by their place, such as path or query.
func (c *apiContract) parameters(tb testing.TB, path, method string) map[string][]string {
	tb.Helper()
	var own struct{ Parameters []parameter }
	var all []parameter
	for _, at := range []string{"parameters", strings.ToLower(method)} {
		node, ok := c.Paths[path][at]
		if !ok {
			continue
		}
		var err error
		if at == "parameters" {
			err = node.Decode(&all)
		} else {
			err = node.Decode(&own)
		}
		if err != nil {
			tb.Fatal(err)
		}
	}
	out := map[string][]string{}
	for _, p := range append(all, own.Parameters...) {
		if p.Ref != "" {
			p = c.Components.Parameters[strings.TrimPrefix(p.Ref, "#/components/parameters/")]
		}
		out[p.In] = append(out[p.In], p.Name)
	}
	return out
}

// request is a request that a client could send. target contains its path and query.
type request struct{ name, target, body string }

// request returns a valid request for an operation.
func (c *apiContract) request(tb testing.TB, pattern string, ids map[string]string) (good request) {
	tb.Helper()
	for _, good = range c.validAndBadRequests(tb, pattern, ids) {
		break
	}
	return good
}

// negativeCount ends the names of requests in which the limit or the offset of a list is negative.
const negativeCount = " is a negative count"

// validAndBadRequests iterates over requests for an operation. The first request is valid, and each of the others has one bad
// value.
func (c *apiContract) validAndBadRequests(tb testing.TB, pattern string, ids map[string]string) iter.Seq2[int, request] {
	tb.Helper()
	method, path, _ := strings.Cut(pattern, " ")
	at := func(bad, value string) string {
		out := path
		for name, id := range ids {
			if name == bad {
				id = url.PathEscape(value)
			}
			out = strings.ReplaceAll(out, "{"+name+"}", id)
		}
		return out
	}
	body := ""
	op := c.operations[pattern]
	s := op.RequestBody.Content["application/json"].Schema
	if s != nil {
		body = c.validValue(s, ids)
	}
	params := c.parameters(tb, path, method)
	return func(yield func(int, request) bool) {
		n, on := -1, true
		next := func(name, target, body string) bool {
			n++
			on = on && yield(n, request{name, target, body})
			return on
		}
		if !next("valid request", at("", ""), body) {
			return
		}
		for _, bad := range badinput.Texts() {
			for _, name := range params["path"] {
				if bad.Value != "" && !next(name+" is "+bad.Name, at(name, bad.Value), body) { // skip empty values, because the path would belong to another route
					return
				}
			}
			for _, name := range params["query"] {
				if !next(name+" is "+bad.Name, at("", "")+"?"+name+"="+url.QueryEscape(bad.Value), body) {
					return
				}
			}
		}
		for _, name := range params["query"] {
			if (name == "limit" || name == "offset") && !next(name+negativeCount, at("", "")+"?since=2000-01-01T00:00:00Z&only_tasks=false&list=l&"+name+"=-1", body) {
				return
			}
		}
		if !next("half an escape", at("", "")+"?limit=%zz", body) || s == nil {
			return
		}
		for _, bad := range badinput.JSON() {
			if !next("the body is "+bad.Name, at("", ""), bad.Value) {
				return
			}
		}
		for _, with := range c.bodiesWithBadMember(s, ids) {
			if !next(with[0], at("", ""), with[1]) {
				return
			}
		}
	}
}

func (c *apiContract) resolveReference(s *schema) *schema {
	for s.Ref != "" {
		s = c.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")]
	}
	return s
}

// validValue returns a valid JSON value for a schema.
func (c *apiContract) validValue(s *schema, ids map[string]string) string {
	s = c.resolveReference(s)
	switch s.Type {
	case "object":
		var members []string
		for _, name := range slices.Sorted(maps.Keys(s.Properties)) {
			members = append(members, badinput.Quote(name)+":"+c.validMember(name, s.Properties[name], ids))
		}
		return "{" + strings.Join(members, ",") + "}"
	case "array":
		return "[" + c.validValue(s.Items, ids) + "]"
	case "boolean":
		return "true"
	case "integer", "number":
		return "1"
	}
	switch {
	case len(s.Enum) > 0:
		return badinput.Quote(s.Enum[0])
	case s.Format == "uuid":
		return badinput.Quote(ids["run"])
	case s.Format == "date-time":
		return `"2000-01-01T00:00:00Z"`
	}
	return `"1m"`
}

func (c *apiContract) validMember(name string, s *schema, ids map[string]string) string {
	switch name {
	case "workflowName":
		return `"w"`
	case "workerId":
		return badinput.Quote(ids["worker"])
	case "additionalMetadata":
		if c.resolveReference(s).Type == "array" {
			return `["a:b"]`
		}
	}
	return c.validValue(s, ids)
}

// bodiesWithBadMember returns JSON objects that match a schema, except for one bad member each. Each pair consists of a description
// of the bad member and the object.
func (c *apiContract) bodiesWithBadMember(s *schema, ids map[string]string) (out [][2]string) {
	s = c.resolveReference(s)
	names := slices.Sorted(maps.Keys(s.Properties))
	with := func(bad, what, value string) {
		var members []string
		for _, name := range names {
			v := c.validMember(name, s.Properties[name], ids)
			if name == bad {
				v = value
			}
			if name != bad || what != "missing" {
				members = append(members, badinput.Quote(name)+":"+v)
			}
		}
		out = append(out, [2]string{bad + " is " + what, "{" + strings.Join(members, ",") + "}"})
	}
	for _, name := range names {
		with(name, "missing", "")
		for _, bad := range badinput.JSON() {
			with(name, bad.Name, bad.Value)
		}
		if inner := c.resolveReference(s.Properties[name]); inner.Type == "object" && len(inner.Properties) > 0 {
			for _, b := range c.bodiesWithBadMember(inner, ids) {
				with(name, "an object in which "+b[0], b[1])
			}
		}
	}
	return out
}

// fieldPrefix matches the beginning of an error that contains a field and its value.
var fieldPrefix = regexp.MustCompile(`^[A-Za-z_]\S*( key)? ".*": `)

// In an earlier build, one member was accepted although it was not valid UTF-8, and nobody could list the runs
// afterwards. So this test tries each bad value in every parameter and member of every route.
func TestEveryRouteHandlesBadInput_Long(t *testing.T) {
	testkit.SkipSlow(t)
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.token = b.node.Token(t, auth.RoleAdmin)
		client := b.node.ClientWith(t, b.token)
		client.PutWorkflow(t, oneTaskWorkflow())
		event, err := client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "e"})
		if err != nil {
			t.Fatal(err)
		}
		ids := map[string]string{"tenant": string(b.cluster.Tenant), "event": event.GetEventId(), "class": "chat", "key": "17", "method": "say"}
		for w := range b.cluster.View().Workflows(b.cluster.Tenant) {
			ids["workflow"] = string(w.ID)
		}
		client.PutWorkflow(t, methodWorkflow())
		calls, stored := 0, 0
		for _, pattern := range slices.Sorted(maps.Keys(b.contract.operations)) {
			t.Log(pattern)
			ids["worker"] = string(client.Register(t, workerRequest("victim", "w:w")))
			ids["run"] = string(client.Trigger(t, runRequest()))
			ids["task"], ids["id"], ids["schedule"] = ids["run"], ids["run"], scheduleRun(t, client, "w")
			ids["filter"], ids["webhook"] = b.createEventFilter(b.cluster.Tenant, "w"), "hook"
			b.do(http.MethodPost, "/api/v1/stable/tenants/"+ids["tenant"]+"/webhooks", webhookRequest("hook"))
			method, _, _ := strings.Cut(pattern, " ")
			for i, q := range b.contract.validAndBadRequests(t, pattern, ids) {
				calls++
				r, err := http.NewRequestWithContext(t.Context(), method, "http://localhost"+q.target, strings.NewReader(q.body))
				if err != nil {
					t.Fatalf("%s: %v", q.name, err)
				}
				w := b.serve(r)
				if w.Code < http.StatusBadRequest && strings.HasSuffix(q.name, "very long") {
					isArgument := strings.HasSuffix(pattern, "/{method}") && strings.HasPrefix(q.name, "the body is") // payloads may be long
					if n, err := badinput.CountVeryLong(b.cluster.View().WriteSnapshot); n > stored && !isArgument || err != nil {
						t.Errorf("%s: the state contains the whole value (%v)", q.name, err)
						stored = n
					} else if isArgument {
						stored = n
					}
				}
				if i == 0 && w.Code >= http.StatusBadRequest {
					t.Logf("the valid request got %d %s", w.Code, w.Body)
				}
				if name, ok := strings.CutSuffix(q.name, negativeCount); ok && (w.Code != http.StatusBadRequest || !strings.Contains(w.Body.String(), `"field":"`+name+`"`)) {
					t.Errorf("%s: got %d %.200s, want 400 for this field", q.name, w.Code, w.Body)
				}
				if fault := findAnswerFault(w); fault != "" {
					t.Errorf("%s: %s", q.name, fault)
				}
			}
			if method == http.MethodDelete {
				client.PutWorkflow(t, oneTaskWorkflow())
			}
			if w := b.do(http.MethodGet, "/api/v1/stable/tenants/"+ids["tenant"]+"/workflow-runs?since=2000-01-01T00:00:00Z&limit=10000&include_payloads=true&only_tasks=false", ""); w.Code != http.StatusOK {
				t.Errorf("the runs can't be listed afterwards: got %d %s", w.Code, w.Body)
			}
		}
		t.Logf("%d requests", calls)
		if calls < 1000 {
			t.Errorf("only %d requests were made", calls)
		}
	})
}

// findAnswerFault describes what is wrong with the answer to a request with bad input, or returns "".
func findAnswerFault(w *httptest.ResponseRecorder) string {
	var e struct {
		Errors []struct{ Description string }
	}
	switch {
	case w.Code >= http.StatusBadRequest && badinput.RepeatsLongText(w.Body.String()):
		return fmt.Sprintf("the error repeats a long value: %.100s", w.Body)
	case w.Code >= http.StatusInternalServerError:
		return fmt.Sprintf("got %d %s, want no server error", w.Code, w.Body)
	case w.Code != http.StatusBadRequest:
		return ""
	}
	if err := json.Unmarshal(w.Body.Bytes(), &e); err != nil || len(e.Errors) != 1 || !fieldPrefix.MatchString(e.Errors[0].Description) {
		return "the error does not begin with the field and its value: " + w.Body.String()
	}
	return ""
}

// FuzzRoutes sends each input to a new cluster. In the body, placeholders such as {run} stand for the IDs of its objects.
func FuzzRoutes(f *testing.F) {
	contract := readContract(f)
	patterns := slices.Sorted(maps.Keys(contract.operations))
	for i, pattern := range patterns {
		f.Add(uint8(i), "limit=1&since=2000-01-01T00:00:00Z", contract.request(f, pattern, map[string]string{"run": "{run}", "worker": "{worker}"}).body)
	}
	f.Fuzz(func(t *testing.T, route uint8, query, body string) {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			b.token = b.node.Token(t, auth.RoleAdmin)
			ids := b.createObjects(b.cluster.Tenant, "")
			ids["id"] = ids["run"]
			b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())

			pattern := patterns[int(route)%len(patterns)]
			method, _, _ := strings.Cut(pattern, " ")
			body := strings.NewReplacer("{run}", ids["run"], "{worker}", ids["worker"]).Replace(body)
			r, err := http.NewRequestWithContext(t.Context(), method, "http://localhost"+contract.request(t, pattern, ids).target, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			r.URL.RawQuery = query
			if fault := findAnswerFault(b.serve(r)); fault != "" {
				t.Errorf("%s: %s", pattern, fault)
			}
		})
	})
}
