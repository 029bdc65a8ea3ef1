package compat_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/limpet-dev/limpet/api/compat"
	_ "github.com/limpet-dev/limpet/api/compat/v1"
)

// linesByName is one of the three parts of facts.json. It maps the full name of a service, message or enum to its lines:
//
//	services  "Method: [stream ]Request -> [stream ]Response"
//	messages  "number name type[ optional| repeated| oneof NAME]" or "number reserved"
//	enums     "number NAME"
type linesByName map[string][]string

type facts struct {
	Services linesByName `json:"services"`
	Messages linesByName `json:"messages"`
	Enums    linesByName `json:"enums"`
}

func TestCompiledDescriptorsAgreeWithTheFacts(t *testing.T) {
	want, got := readFacts(t), compiledFacts(t)
	for _, line := range diff(want, got) {
		t.Error(line)
	}
}

func TestTheFactsAreComplete(t *testing.T) {
	f := readFacts(t)
	count := func(tb linesByName) (lines int) {
		for _, l := range tb {
			lines += len(l)
		}
		return lines
	}
	if n := count(f.Services); len(f.Services) != 6 || n != 41 {
		t.Errorf("%d services with %d methods, want 6 with 41", len(f.Services), n)
	}
	// The lines are 417 fields, 44 fields that only newer SDKs have, and 1 reserved number.
	if n := count(f.Messages); len(f.Messages) != 127 || n != 462 {
		t.Errorf("%d messages with %d lines, want 127 with 462", len(f.Messages), n)
	}
	if len(f.Enums) != 19 {
		t.Errorf("%d enums, want 19", len(f.Enums))
	}
}

// The test adds each kind of difference, once to the facts and once to the descriptors. If diff did not find one of
// them, TestCompiledDescriptorsAgreeWithTheFacts would prove nothing.
func TestDiffFindsPlantedFaults(t *testing.T) {
	faults := map[string]func(*facts){
		"a message is missing":      func(f *facts) { delete(f.Messages, "WorkerLabels") },
		"a message is new":          func(f *facts) { f.Messages["Extra"] = nil },
		"a field is missing":        func(f *facts) { f.Messages["Event"] = f.Messages["Event"][1:] },
		"a field has a new number":  func(f *facts) { replaceText(f.Messages, "Event", "1 tenant_id", "9 tenant_id") },
		"a field has a new type":    func(f *facts) { replaceText(f.Messages, "Event", "3 key string", "3 key bytes") },
		"a field lost its presence": func(f *facts) { replaceText(f.Messages, "Event", "scope string optional", "scope string") },
		"an enum value is renamed":  func(f *facts) { replaceText(f.Enums, "SDKS", "1 GO", "1 GOLANG") },
		"a service is missing":      func(f *facts) { delete(f.Services, "Dispatcher") },
		"a stream became unary":     func(f *facts) { replaceText(f.Services, "Dispatcher", "-> stream ", "-> ") },
	}
	for name, plant := range faults {
		t.Run(name, func(t *testing.T) {
			bad := readFacts(t)
			plant(&bad)
			if len(diff(bad, compiledFacts(t))) == 0 {
				t.Error("planted in the facts, not found")
			}
			if len(diff(readFacts(t), bad)) == 0 {
				t.Error("planted in the descriptors, not found")
			}
		})
	}
}

func replaceText(tb linesByName, name, before, after string) {
	for i, l := range tb[name] {
		tb[name][i] = strings.Replace(l, before, after, 1)
	}
}

func readFacts(t *testing.T) (f facts) {
	t.Helper()
	raw, err := os.ReadFile("facts.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(raw, &f); err != nil {
		t.Fatal(err)
	}
	return f
}

// diff returns a text for each service, message, enum or line that only one of the two arguments contains.
func diff(want, got facts) []string {
	out := diffTable("service", want.Services, got.Services)
	out = append(out, diffTable("message", want.Messages, got.Messages)...)
	return append(out, diffTable("enum", want.Enums, got.Enums)...)
}

func diffTable(kind string, want, got linesByName) (out []string) {
	lack := func(a, b linesByName, side string) {
		for _, name := range slices.Sorted(maps.Keys(a)) {
			lines, found := b[name]
			if !found {
				out = append(out, fmt.Sprintf("%s %s: not in the %s", kind, name, side))
				continue
			}
			for _, l := range a[name] {
				if !slices.Contains(lines, l) {
					out = append(out, fmt.Sprintf("%s %s: %q: not in the %s", kind, name, l, side))
				}
			}
		}
	}
	lack(want, got, "compiled descriptors")
	lack(got, want, "facts")
	return out
}

// compiledFacts returns the services, messages and enums of the generated code, in the format of facts.json.
func compiledFacts(t *testing.T) facts {
	t.Helper()
	f := facts{Services: linesByName{}, Messages: linesByName{}, Enums: linesByName{}}
	protoregistry.GlobalFiles.RangeFiles(func(fd protoreflect.FileDescriptor) bool {
		if !strings.HasPrefix(fd.Path(), "compat/") {
			return true
		}
		for s := range elementsOf(fd.Services()) {
			f.Services[string(s.FullName())] = methodLines(s)
		}
		for m := range elementsOf(fd.Messages()) {
			f.Messages[string(m.FullName())] = fieldLines(m)
			for n := range elementsOf(m.Messages()) {
				if !n.IsMapEntry() {
					t.Errorf("nested message %s: the facts know none", n.FullName())
				}
			}
			if m.Enums().Len() > 0 {
				t.Errorf("nested enum in %s: the facts know none", m.FullName())
			}
		}
		for e := range elementsOf(fd.Enums()) {
			f.Enums[string(e.FullName())] = valueLines(e)
		}
		return true
	})
	return f
}

// elementsOf returns an iterator over a list of protobuf descriptors.
func elementsOf[D any](list interface {
	Len() int
	Get(i int) D
},
) func(func(D) bool) {
	return func(yield func(D) bool) {
		for i := range list.Len() {
			if !yield(list.Get(i)) {
				return
			}
		}
	}
}

func methodLines(s protoreflect.ServiceDescriptor) (out []string) {
	stream := map[bool]string{true: "stream "}
	for m := range elementsOf(s.Methods()) {
		out = append(out, fmt.Sprintf("%s: %s%s -> %s%s", m.Name(),
			stream[m.IsStreamingClient()], m.Input().FullName(),
			stream[m.IsStreamingServer()], m.Output().FullName()))
	}
	return out
}

// firstOwnField is the lowest number of fields that only Limpet has. The published SDKs don't know them, so they are not in
// facts.json.
const firstOwnField = 100

func fieldLines(m protoreflect.MessageDescriptor) (out []string) {
	for f := range elementsOf(m.Fields()) {
		if f.Number() >= firstOwnField {
			continue
		}
		line := fmt.Sprintf("%d %s %s", f.Number(), f.Name(), typeName(f))
		switch {
		case f.IsList():
			line += " repeated"
		case f.HasOptionalKeyword():
			line += " optional"
		case f.ContainingOneof() != nil:
			line += " oneof " + string(f.ContainingOneof().Name())
		}
		out = append(out, line)
	}
	for i := range m.ReservedRanges().Len() {
		r := m.ReservedRanges().Get(i)
		for n := r[0]; n < r[1]; n++ {
			out = append(out, fmt.Sprintf("%d reserved", n))
		}
	}
	return out
}

func typeName(f protoreflect.FieldDescriptor) string {
	switch {
	case f.IsMap():
		return fmt.Sprintf("map<%s,%s>", typeName(f.MapKey()), typeName(f.MapValue()))
	case f.Message() != nil:
		return string(f.Message().FullName())
	case f.Enum() != nil:
		return string(f.Enum().FullName())
	default:
		return f.Kind().String()
	}
}

func valueLines(e protoreflect.EnumDescriptor) (out []string) {
	for v := range elementsOf(e.Values()) {
		out = append(out, fmt.Sprintf("%d %s", v.Number(), v.Name()))
	}
	return out
}
