package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// comparison finds the gaps between one SDK and Limpet. A gap is a line of text that is the same for all SDKs that have it.
type comparison struct {
	sdk, limpet *contract
	gaps        map[string]bool
	visited     map[visit]bool // ends the recursion for models that contain themselves
}

type visit struct {
	sdk, limpet *schema
	direction   direction
}

// direction is the kind of message that contains a value. The SDK writes requests, and Limpet writes answers.
type direction string

const (
	inRequest direction = "request"
	inAnswer  direction = "answer"
)

// findGaps returns the sorted gaps between an SDK and Limpet's contracts and recorded answers.
func findGaps(sdk, limpet *contract, answers []recordedAnswer) []string {
	c := comparison{sdk: sdk, limpet: limpet, gaps: map[string]bool{}, visited: map[visit]bool{}}
	c.compareServices()
	c.compareNumbered("field", sdk.Messages, limpet.Messages)
	c.compareNumbered("value", sdk.Enums, limpet.Enums)
	for key, r := range sdk.Routes {
		c.compareRoute(key, r)
	}
	for _, a := range answers {
		c.checkAnswer(a)
	}
	return sortedKeys(c.gaps)
}

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

func (c *comparison) add(format string, args ...any) { c.gaps[fmt.Sprintf(format, args...)] = true }

// findLine returns the words of the line that begins with the word first, or nil.
func findLine(lines []string, first string) []string {
	for _, line := range lines {
		if words := strings.Fields(line); words[0] == first {
			return words
		}
	}
	return nil
}

func (c *comparison) compareServices() {
	for service, lines := range c.sdk.Services {
		for _, line := range lines {
			method, signature, _ := strings.Cut(line, ": ")
			switch ours := findLine(c.limpet.Services[service], method+":"); {
			case ours == nil:
				c.add("gRPC method %s/%s", service, method)
			case strings.Join(ours, " ") != line:
				c.add("gRPC method %s/%s: the SDK expects %s", service, method, signature)
			}
		}
	}
}

// compareNumbered compares the fields of messages, or the values of enums. It finds them by their number, as the wire
// format does. A different name is a gap too, because the number may have a new meaning.
func (c *comparison) compareNumbered(kind string, sdk, limpet map[string][]string) {
	plain := func(name string) string { return strings.ToLower(strings.ReplaceAll(name, "_", "")) }
	for owner, lines := range sdk {
		if _, ok := limpet[owner]; !ok {
			c.add("gRPC type %s", owner)
			continue
		}
		for _, line := range lines {
			words := strings.Fields(line)
			switch ours := findLine(limpet[owner], words[0]); {
			case ours == nil || plain(ours[1]) != plain(words[1]):
				c.add("gRPC %s %s.%s = %s", kind, owner, words[1], words[0])
			case fieldType(words) != "" && fieldType(words) != fieldType(ours):
				c.add("gRPC %s %s.%s: the SDK expects %s", kind, owner, words[1], fieldType(words))
			}
		}
	}
}

// fieldType returns the type in the line of a field, or "". It leaves out "optional" and "oneof", which don't change the
// wire format.
func fieldType(words []string) string {
	switch {
	case len(words) < 3:
		return ""
	case slices.Contains(words[3:], "repeated"):
		return "repeated " + words[2]
	}
	return words[2]
}

func (c *comparison) compareRoute(key string, sdk route) {
	name := routeName(key)
	ourKey, ours, ok := c.limpet.findRoute(key)
	if !ok || routeName(ourKey) != name { // a route with more parameters matches only by chance
		if sdk.Called {
			c.add("HTTP route %s", name)
		} else {
			c.add("HTTP route %s, which the SDK doesn't call", name)
		}
		return
	}
	for parameter, s := range sdk.Query {
		if ours.Query[parameter] == nil {
			c.add("HTTP parameter %s of %s", parameter, name)
			continue
		}
		c.compareSchemas(inRequest, parameter+" of "+name, s, ours.Query[parameter])
	}
	if sdk.Body != nil {
		c.compareSchemas(inRequest, "body of "+name, sdk.Body, ours.Body)
	}
	if sdk.Answer != nil {
		c.compareSchemas(inAnswer, "body of "+name, sdk.Answer, ours.Answer)
	}
}

// compareSchemas compares the SDK's schema of a value with Limpet's. at names the value in gaps.
func (c *comparison) compareSchemas(d direction, at string, sdk, ours *schema) {
	sdk, model := c.sdk.resolve(sdk)
	ours, _ = c.limpet.resolve(ours)
	if sdk == nil || ours == nil {
		return // text, binary data, or values of any type
	}
	for _, alternative := range sdk.AnyOf {
		// An integer also matches the alternative for numbers.
		if alternative.Type != "integer" {
			c.compareSchemas(d, at, alternative, ours)
		}
	}
	if !haveSameType(sdk.Type, ours.Type) {
		c.add("HTTP %s type of %s: the SDK has %s, Limpet has %s", d, at, sdk.Type, ours.Type)
		return
	}
	c.compareEnums(d, at, sdk.Enum, ours.Enum)
	c.compareSchemas(d, at, sdk.Items, ours.Items)
	c.compareSchemas(d, at, sdk.Values, ours.Values)
	if v := (visit{sdk, ours, d}); len(sdk.Properties) > 0 && !c.visited[v] {
		c.visited[v] = true
		c.compareFields(d, cmp.Or(model, at), sdk, ours)
	}
}

// haveSameType reports whether two types are compatible. TypeScript has no integers, so they count as numbers.
func haveSameType(sdk, ours string) bool {
	return sdk == ours || sdk == "" || ours == "" || sdk == "number" && ours == "integer"
}

func (c *comparison) compareEnums(d direction, at string, sdk, ours []string) {
	if len(sdk) == 0 {
		return
	}
	if len(ours) == 0 {
		c.add("HTTP %s values of %s: Limpet's contract doesn't list them", d, at)
		return
	}
	for _, value := range sdk {
		if !slices.Contains(ours, value) {
			c.add("HTTP %s value %s of %s", d, value, at)
		}
	}
	for _, value := range ours {
		if d == inAnswer && !slices.Contains(sdk, value) {
			c.add("HTTP answer value %s of %s: the SDK doesn't know it", value, at)
		}
	}
}

func (c *comparison) compareFields(d direction, model string, sdk, ours *schema) {
	for name, field := range sdk.Properties {
		at := model + "." + name
		if d == inAnswer && slices.Contains(sdk.Required, name) && !slices.Contains(ours.Required, name) {
			c.add("HTTP answer field %s: the SDK requires it", at)
		} else if ours.Properties[name] == nil {
			c.add("HTTP %s field %s", d, at)
		}
		c.compareSchemas(d, at, field, ours.Properties[name])
	}
	for _, name := range ours.Required {
		if d == inRequest && !slices.Contains(sdk.Required, name) {
			c.add("HTTP request field %s.%s: only Limpet requires it", model, name)
		}
	}
}
