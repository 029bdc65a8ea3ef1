package request

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// maxUnknownParts limits the result of [UnknownFields], [UnknownValues] and [MetadataWarnings].
const maxUnknownParts = 10

// UnknownFields returns the sorted paths of the fields in a request that this build doesn't know, at any depth. A newer
// SDK can send such fields, and the decoder drops them without an error. Every request is searched, so this must be cheap.
func UnknownFields(request proto.Message) []string {
	return findInMessages(request.ProtoReflect(), unknownFieldsOf)
}

// UnknownValues returns the sorted paths of the enumerations in a request whose values this build doesn't know, at any
// depth, each with its value.
func UnknownValues(request proto.Message) []string {
	return findInMessages(request.ProtoReflect(), unknownValuesOf)
}

// findInMessages calls find for m and for each message within it. It returns the results, each after the path of its
// message.
func findInMessages(m protoreflect.Message, find func(protoreflect.Message) []string) []string {
	out := find(m)
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		if f := fields.Get(i); f.Message() != nil && (!f.IsMap() || f.MapValue().Message() != nil) && m.Has(f) {
			out = append(out, findInField(f, m.Get(f), find)...)
		}
	}
	slices.Sort(out)
	return out[:min(len(out), maxUnknownParts)]
}

func findInField(f protoreflect.FieldDescriptor, v protoreflect.Value, find func(protoreflect.Message) []string) (out []string) {
	switch {
	case f.IsMap():
		return findInMap(f, v.Map(), find)
	case f.IsList():
		for i := 0; i < v.List().Len() && len(out) < maxUnknownParts; i++ {
			for _, found := range findInMessages(v.List().Get(i).Message(), find) {
				out = append(out, fmt.Sprintf("%s[%d].%s", f.Name(), i, found))
			}
		}
	default:
		for _, found := range findInMessages(v.Message(), find) {
			out = append(out, string(f.Name())+"."+found)
		}
	}
	return out
}

func findInMap(f protoreflect.FieldDescriptor, m protoreflect.Map, find func(protoreflect.Message) []string) (out []string) {
	const longestKey = 64
	m.Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
		for _, found := range findInMessages(v.Message(), find) {
			out = append(out, fmt.Sprintf("%s[%q].%s", f.Name(), input.Cut(key.String(), longestKey), found))
		}
		return true
	})
	return out
}

func unknownFieldsOf(m protoreflect.Message) (out []string) {
	for wire := m.GetUnknown(); len(wire) > 0 && len(out) < maxUnknownParts; {
		number, _, size := protowire.ConsumeField(wire)
		if size < 0 {
			break
		}
		wire = wire[size:]
		if name := nameOfUnknownField(m.Descriptor(), number); name != "" && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// nameOfUnknownField returns the name by which users know a field that is not in Limpet's contracts, or its number. It
// returns "" if the field asks for nothing.
func nameOfUnknownField(m protoreflect.MessageDescriptor, number protoreflect.FieldNumber) string {
	type field struct {
		message protoreflect.FullName
		number  protoreflect.FieldNumber
	}
	switch (field{m.FullName(), number}) {
	case field{"v1.CreateWorkflowVersionRequest", 16}:
		return "requires_auth"
	case field{"v1.DurableTaskWorkerStatusRequest", 3}: // confirms numbers that Limpet never sends
		return ""
	}
	if m.ReservedRanges().Has(number) { // the published engine has dropped the field too
		return ""
	}
	return fmt.Sprintf("(field %d)", number)
}

func unknownValuesOf(m protoreflect.Message) (out []string) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if f.Enum() != nil && !f.IsList() && f.Enum().Values().ByNumber(v.Enum()) == nil {
			out = append(out, fmt.Sprintf("%s = %d", f.Name(), v.Enum()))
		}
		return true
	})
	return out
}

// UnknownFieldWarnings returns a warning for each unknown field of a request. It returns none for the registration of a
// workflow, because such a field makes the workflow unsupported.
func UnknownFieldWarnings(request proto.Message) []string {
	switch request.(type) {
	case *compat.PutWorkflowRequest, *compatv1.CreateWorkflowVersionRequest:
		return nil
	}
	paths := UnknownFields(request)
	for i, path := range paths {
		paths[i] = fmt.Sprintf("%s: %s has no effect, because this version of Limpet doesn't know the field", proto.MessageName(request), path)
	}
	return paths
}
