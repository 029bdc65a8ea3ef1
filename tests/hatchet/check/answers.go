package main

import (
	"cmp"
	"math"
	"slices"
	"strings"
	"time"
	"unicode/utf8"
)

// recordedAnswer is an answer of a real cluster. tests/hatchet/features/recorder.py records them.
type recordedAnswer struct {
	// Request is the method and path of a successful HTTP request, and Body is the JSON value of its answer.
	Request string `json:"request"`
	Body    any    `json:"body"`
	// Unimplemented is set instead for a gRPC method that has answered with this code, such as "Dispatcher/Listen".
	Unimplemented string `json:"unimplemented"`
}

// checkAnswer adds a gap for each part of a real answer that the SDK's model doesn't allow.
func (c *comparison) checkAnswer(a recordedAnswer) {
	if service, method, ok := strings.Cut(a.Unimplemented, "/"); ok {
		if findLine(c.sdk.Services[service], method+":") != nil {
			c.add("gRPC method %s", a.Unimplemented)
		}
		return
	}
	if key, r, ok := c.sdk.findRoute(a.Request); ok {
		for _, fault := range c.valueFaults("body of "+routeName(key), r.Answer, a.Body) {
			c.add("real answer: %s", fault)
		}
	}
}

// valueFaults returns the reasons why the SDK's schema doesn't allow a value. at names the value.
func (c *comparison) valueFaults(at string, s *schema, value any) (faults []string) {
	s, model := c.sdk.resolve(s)
	if s == nil {
		return nil
	}
	for _, alternative := range s.AnyOf {
		if faults = c.valueFaults(at, alternative, value); faults == nil {
			return nil
		}
	}
	if got := jsonType(value); !haveSameType(s.Type, got) {
		return []string{at + " has the type " + got + " instead of " + s.Type}
	}
	switch v := value.(type) {
	case map[string]any:
		model = cmp.Or(model, at)
		for _, name := range s.Required {
			if v[name] == nil {
				faults = append(faults, model+"."+name+" is missing")
			}
		}
		for name, member := range v {
			if field := s.Properties[name]; field == nil {
				faults = append(faults, c.valueFaults(at, s.Values, member)...)
			} else if member != nil {
				faults = append(faults, c.valueFaults(model+"."+name, field, member)...)
			}
		}
	case []any:
		for _, item := range v {
			faults = append(faults, c.valueFaults(at, s.Items, item)...)
		}
	case string:
		if fault := stringFault(s, v); fault != "" {
			faults = append(faults, at+" "+fault)
		}
	case float64:
		if s.Minimum != nil && v < *s.Minimum || s.Maximum != nil && v > *s.Maximum {
			faults = append(faults, at+" is out of range")
		}
	}
	return faults
}

func stringFault(s *schema, text string) string {
	if len(s.Enum) > 0 && !slices.Contains(s.Enum, text) {
		return "has the unknown value " + text
	}
	if n := utf8.RuneCountInString(text); n < s.MinLength || s.MaxLength != nil && n > *s.MaxLength {
		return "has a wrong length"
	}
	if _, err := time.Parse(time.RFC3339Nano, text); s.Format == "date-time" && err != nil {
		return "is not a time"
	}
	return ""
}

func jsonType(value any) string {
	switch v := value.(type) {
	case map[string]any:
		return "object"
	case []any:
		return "array"
	case string:
		return "string"
	case bool:
		return "boolean"
	case float64:
		if v == math.Trunc(v) {
			return "integer"
		}
		return "number"
	}
	return "null"
}
