package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
)

// contract describes the calls that an SDK knows, or that Limpet serves. describe_python.py and describe_typescript.cjs
// print it as JSON.
type contract struct {
	Name string `json:"name"`

	// Services, Messages and Enums have the notation of api/compat/facts.json. The line of a field may lack the type.
	Services map[string][]string `json:"services"`
	Messages map[string][]string `json:"messages"`
	Enums    map[string][]string `json:"enums"`

	// Routes contains the HTTP calls by method and path, such as "GET /api/v1/workers/{worker}".
	Routes  map[string]route   `json:"routes"`
	Schemas map[string]*schema `json:"schemas"`
}

type route struct {
	// Called is false if only the SDK's generated HTTP client has the route, and no other code of the SDK uses it.
	Called bool               `json:"called"`
	Query  map[string]*schema `json:"query"`
	Body   *schema            `json:"body"`
	Answer *schema            `json:"answer"`
}

// schema is the part of JSON Schema that the contracts use. An empty schema allows all values.
type schema struct {
	Ref        string             `json:"$ref"`
	Type       string             `json:"type"`
	Format     string             `json:"format"`
	Enum       []string           `json:"enum"`
	Required   []string           `json:"required"`
	Properties map[string]*schema `json:"properties"`
	Values     *schema            `json:"additionalProperties"`
	Items      *schema            `json:"items"`
	AnyOf      []*schema          `json:"anyOf"`
	MinLength  int                `json:"minLength"`
	MaxLength  *int               `json:"maxLength"`
	Minimum    *float64           `json:"minimum"`
	Maximum    *float64           `json:"maximum"`
}

// UnmarshalJSON also accepts the schema true, which allows all values.
func (s *schema) UnmarshalJSON(text []byte) error {
	if string(text) == "true" {
		return nil
	}
	type plain schema
	return json.Unmarshal(text, (*plain)(s))
}

// resolve follows the references of a schema. It also returns the name of the last one, or "" if s is no reference.
func (c *contract) resolve(s *schema) (_ *schema, name string) {
	for s != nil && s.Ref != "" {
		name = lastSegment(s.Ref)
		s = c.Schemas[name]
	}
	return s, name
}

func lastSegment(ref string) string { return ref[strings.LastIndex(ref, "/")+1:] }

var pathParameter = regexp.MustCompile(`\{[^}]*\}`)

// findRoute returns the route that handles a request, given as method and path, and its key in Routes. The path may
// contain parameters. As in [net/http.ServeMux], a fixed segment takes precedence over a parameter.
func (c *contract) findRoute(request string) (key string, found route, ok bool) {
	segments := strings.Split(request, "/")
	fewest := len(segments)
	for _, candidate := range sortedKeys(c.Routes) {
		parts := strings.Split(candidate, "/")
		matches := len(parts) == len(segments)
		for i := 0; matches && i < len(parts); i++ {
			matches = parts[i] == segments[i] || pathParameter.MatchString(parts[i])
		}
		if n := strings.Count(candidate, "{"); matches && n < fewest {
			key, found, ok, fewest = candidate, c.Routes[candidate], true, n
		}
	}
	return key, found, ok
}

// routeName returns a route without the names of its parameters, which differ between the contracts.
func routeName(key string) string { return pathParameter.ReplaceAllString(key, "{}") }

func readJSON(path string, into any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(text, into); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// readSDK reads the description of an SDK. It fails if a part is empty, because the comparison would find no gaps there.
func readSDK(path string) (*contract, error) {
	var c contract
	if err := readJSON(path, &c); err != nil {
		return nil, err
	}
	if min(len(c.Services), len(c.Messages), len(c.Enums), len(c.Routes), len(c.Schemas)) == 0 {
		return nil, fmt.Errorf("%s lacks services, messages, enums, routes or schemas; has the layout of the SDK changed?", path)
	}
	return &c, nil
}

type parameter struct {
	Ref    string  `json:"$ref"`
	Name   string  `json:"name"`
	In     string  `json:"in"`
	Schema *schema `json:"schema"`
}

type payload struct {
	Content map[string]struct {
		Schema *schema `json:"schema"`
	} `json:"content"`
}

type operation struct {
	Parameters []parameter        `json:"parameters"`
	Body       payload            `json:"requestBody"`
	Responses  map[string]payload `json:"responses"`
}

// readLimpet reads Limpet's contracts from the directory api. A test keeps facts.json equal to the .proto files, and
// the tests of transport/rest keep openapi.yaml equal to the routes and answers.
func readLimpet(dir string) (*contract, error) {
	c := &contract{Name: "Limpet", Routes: map[string]route{}}
	if err := readJSON(filepath.Join(dir, "compat", "facts.json"), c); err != nil {
		return nil, err
	}
	var file struct {
		Paths      map[string]map[string]json.RawMessage `json:"paths"`
		Components struct {
			Schemas    map[string]*schema   `json:"schemas"`
			Parameters map[string]parameter `json:"parameters"`
		} `json:"components"`
	}
	if err := readYAML(filepath.Join(dir, "openapi.yaml"), &file); err != nil {
		return nil, err
	}
	c.Schemas = file.Components.Schemas
	httpMethods := []string{"get", "put", "post", "delete", "options", "head", "patch", "trace"}
	for path, item := range file.Paths {
		for method, text := range item {
			if !slices.Contains(httpMethods, method) {
				continue // a field of the path, such as its summary or its parameters
			}
			var op operation
			if err := json.Unmarshal(text, &op); err != nil {
				return nil, fmt.Errorf("openapi.yaml: %s %s: %w", method, path, err)
			}
			const media = "application/json"
			r := route{Query: map[string]*schema{}, Body: op.Body.Content[media].Schema, Answer: op.Responses["200"].Content[media].Schema}
			for _, p := range op.Parameters {
				if p.Ref != "" {
					p = file.Components.Parameters[lastSegment(p.Ref)]
				}
				if p.In == "query" {
					r.Query[p.Name] = p.Schema
				}
			}
			c.Routes[strings.ToUpper(method)+" "+path] = r
		}
	}
	return c, nil
}

// readYAML decodes a YAML file into a value with JSON tags.
func readYAML(path string, into any) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	var tree any
	if err = yaml.Unmarshal(text, &tree); err == nil {
		if text, err = json.Marshal(tree); err == nil {
			err = json.Unmarshal(text, into)
		}
	}
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}
