package badinput

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// maxDepth limits the depth of nested messages. Fill leaves deeper messages empty.
const maxDepth = 6

// ValidValue returns a valid value for a field, or nil to leave the field empty.
type ValidValue func(protoreflect.FieldDescriptor) any

// Fill sets all fields of a message, and of the messages in it, to valid values. Lists and maps get
// one element.
func Fill(m protoreflect.Message, good ValidValue) { fill(m, good, 0) }

// fill is Fill for a message at the given depth.
func fill(m protoreflect.Message, good ValidValue, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case f.IsMap():
			if key := good(f.MapKey()); key != nil && depth < maxDepth {
				entries := m.Mutable(f).Map()
				v := entries.NewValue()
				if f.MapValue().Message() != nil {
					fill(v.Message(), good, depth+1)
				} else if g := good(f.MapValue()); g != nil {
					v = protoreflect.ValueOf(g)
				}
				entries.Set(protoreflect.ValueOf(key).MapKey(), v)
			}
		case f.Message() != nil:
			if depth >= maxDepth || good(f) == nil {
				continue
			}
			if f.IsList() {
				fill(m.Mutable(f).List().AppendMutable().Message(), good, depth+1)
			} else {
				fill(m.Mutable(f).Message(), good, depth+1)
			}
		default:
			v := good(f)
			if v == nil {
				continue
			}
			if f.IsList() {
				m.Mutable(f).List().Append(protoreflect.ValueOf(v))
			} else {
				m.Set(f, protoreflect.ValueOf(v))
			}
		}
	}
}

// Request is an encoded message. At most one of its fields is missing or invalid.
type Request struct {
	// Name describes the field and its value.
	Name string
	Wire []byte
}

// Requests returns variants of a message. The first one is the message itself. In each of the others, one field is
// missing or has an invalid value, so that every field has each invalid value of its type once. Requests changes m, and
// restores it.
func Requests(m proto.Message) []Request {
	r := &requests{root: m}
	r.add("as it should be", "")
	r.addMessageVariants(m.ProtoReflect(), "")
	return r.out
}

// requests collects the variants of a message for [Requests].
type requests struct {
	root proto.Message
	out  []Request
}

// add encodes the message with its present values, and adds it to the result. The protobuf library refuses to encode
// invalid UTF-8. To send such a text, the message contains a placeholder of the same length, and add replaces the
// placeholder with the text in the parameter broken. If broken is empty, there is no placeholder.
func (r *requests) add(name, broken string) {
	wire, err := proto.Marshal(r.root)
	if err != nil {
		panic(fmt.Sprintf("%s: %v", name, err)) // a value in this package is wrong
	}
	if broken != "" {
		wire = bytes.ReplaceAll(wire, []byte(placeholder(broken)), []byte(broken))
	}
	r.out = append(r.out, Request{name, wire})
}

// placeholder returns a valid text with the same length as broken.
func placeholder(broken string) string { return strings.Repeat("\x7f", len(broken)) }

// addMessageVariants adds messages in which one field of m is missing or has an invalid value. In their descriptions,
// the names of these fields begin with path.
func (r *requests) addMessageVariants(m protoreflect.Message, path string) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		name, wasSet := path+string(f.Name()), m.Has(f)
		old := m.Get(f)
		switch {
		case f.IsMap():
			r.addMapVariants(m, f, name)
		case f.IsList():
			r.addListVariants(m, f, name)
		case f.Message() != nil:
			if wasSet {
				r.addMessageVariants(m.Mutable(f).Message(), name+".")
				m.Clear(f)
				r.add(name+" is missing", "")
				m.Set(f, m.NewField(f))
				r.add(name+" is empty", "")
			}
		default:
			m.Clear(f)
			r.add(name+" is missing", "")
			invalidValues(f, func(valueName string, v protoreflect.Value, broken string) {
				m.Set(f, v)
				r.add(name+" is "+valueName, broken)
			})
		}
		if wasSet {
			m.Set(f, old)
		} else {
			m.Clear(f)
		}
	}
}

// addListVariants adds messages in which the list f is missing or has an invalid element.
func (r *requests) addListVariants(m protoreflect.Message, f protoreflect.FieldDescriptor, name string) {
	changed := m.NewField(f)
	if f.Message() != nil {
		old := m.Get(f).List()
		if old.Len() == 0 {
			return
		}
		r.addMessageVariants(old.Get(0).Message(), name+"[0].")
		changed.List().Append(old.Get(0))
		changed.List().Append(changed.List().NewElement())
		m.Set(f, changed)
		r.add(name+" has an empty element", "")
		m.Clear(f)
		r.add(name+" is missing", "")
		return
	}
	m.Clear(f)
	r.add(name+" is missing", "")
	changed.List().Append(changed.List().NewElement())
	m.Set(f, changed)
	invalidValues(f, func(valueName string, v protoreflect.Value, broken string) {
		changed.List().Set(0, v)
		r.add(name+"[0] is "+valueName, broken)
	})
}

// addMapVariants adds messages in which the map f has an invalid key or value.
func (r *requests) addMapVariants(m protoreflect.Message, f protoreflect.FieldDescriptor, name string) {
	old := m.Get(f).Map()
	var value protoreflect.Value
	old.Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool { value = v; return false })
	if !value.IsValid() {
		return
	}
	set := func(key, v protoreflect.Value) {
		changed := m.NewField(f)
		changed.Map().Set(key.MapKey(), v)
		m.Set(f, changed)
	}
	invalidValues(f.MapKey(), func(valueName string, key protoreflect.Value, broken string) {
		set(key, value)
		r.add(name+" has the key "+valueName, broken)
	})
	key := protoreflect.ValueOf("k")
	if f.MapKey().Kind() != protoreflect.StringKind {
		key = f.MapKey().Default()
	}
	set(key, value)
	if f.MapValue().Message() != nil {
		r.addMessageVariants(value.Message(), name+"[k].")
		set(key, m.Get(f).Map().NewValue())
		r.add(name+" has an empty value", "")
		return
	}
	invalidValues(f.MapValue(), func(valueName string, v protoreflect.Value, broken string) {
		set(key, v)
		r.add(name+"[k] is "+valueName, broken)
	})
}

// invalidValues calls yield with each invalid value for the type of the field. If a value is a text with invalid UTF-8,
// the parameter broken of yield is the text, and v is its placeholder; see [requests.add].
func invalidValues(f protoreflect.FieldDescriptor, yield func(name string, v protoreflect.Value, broken string)) {
	switch f.Kind() {
	case protoreflect.StringKind:
		for _, t := range Texts() {
			if utf8.ValidString(t.Value) {
				yield(t.Name, protoreflect.ValueOfString(t.Value), "")
			} else {
				yield(t.Name, protoreflect.ValueOfString(placeholder(t.Value)), t.Value)
			}
		}
	case protoreflect.BytesKind:
		for _, t := range Texts() {
			yield(t.Name, protoreflect.ValueOfBytes([]byte(t.Value)), "")
		}
	case protoreflect.BoolKind:
		yield("true", protoreflect.ValueOfBool(true), "")
		yield("false", protoreflect.ValueOfBool(false), "")
	case protoreflect.FloatKind, protoreflect.DoubleKind:
		for _, n := range Floats() {
			v := protoreflect.ValueOfFloat64(n)
			if f.Kind() == protoreflect.FloatKind {
				v = protoreflect.ValueOfFloat32(float32(n))
			}
			yield(fmt.Sprint(n), v, "")
		}
	default:
		for _, n := range Integers() {
			if v, fits := toIntegerField(f, n); fits {
				yield(fmt.Sprint(n), v, "")
			}
		}
	}
}

// toIntegerField converts a number to the type of the field. It returns false if the number does not fit.
func toIntegerField(f protoreflect.FieldDescriptor, n int64) (v protoreflect.Value, fits bool) {
	fits32 := int64(int32(n)) == n
	switch f.Kind() {
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(protoreflect.EnumNumber(n)), fits32
	case protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Sfixed32Kind:
		return protoreflect.ValueOfInt32(int32(n)), fits32
	case protoreflect.Uint32Kind, protoreflect.Fixed32Kind:
		return protoreflect.ValueOfUint32(uint32(n)), fits32 && n >= 0
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		return protoreflect.ValueOfUint64(uint64(n)), n >= 0
	default:
		return protoreflect.ValueOfInt64(n), true
	}
}
