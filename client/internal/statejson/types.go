package statejson

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// maxDepth limits the nesting of a value, so that a value that contains itself causes an error.
const maxDepth = 1000

// TypeInfo describes how the values of a type are stored.
type TypeInfo struct {
	// HasOwnJSON is true if the type has its own methods for JSON or text. Then encoding/json encodes its values.
	HasOwnJSON bool
	// IsList is true for a slice that is stored item by item.
	IsList         bool
	hasSetDefaults bool
	// IsFlat is true if a value contains no references and no hidden data of a type with its own JSON.
	IsFlat bool
	// The other fields are for structs. unfit explains why the struct can't be stored, or is empty.
	Fields []Field
	names  []string
	byName map[string]Field
	unfit  string
	// DeepFields contains the fields that aren't flat.
	DeepFields []Field
	// hasHiddenData is true if the struct has data outside of Fields, such as an unexported field.
	hasHiddenData bool
	// mayHaveLinks is true if one field can point to the items of another, as an index does. UnmarshalJSON can restore such links.
	mayHaveLinks bool
}

// IsOpaque reports whether only the struct's own methods can copy it.
func (info *TypeInfo) IsOpaque() bool {
	return info.HasOwnJSON && (info.hasHiddenData || info.mayHaveLinks)
}

// IsScalar reports whether the values of a kind have no parts.
func IsScalar(kind reflect.Kind) bool { return kind <= reflect.Complex128 || kind == reflect.String }

// Field is a field of a struct that JSON has.
type Field struct {
	Name  string
	Index []int
	// isQuoted is true for the option "string" in the field's tag.
	isQuoted bool
}

type defaulter interface{ SetDefaults() }

var typeInfos sync.Map //nolint:gochecknoglobals // a cache from reflect.Type to *TypeInfo

// InfoOf returns the description of a type, which callers must not change.
func InfoOf(t reflect.Type) *TypeInfo {
	if known, ok := typeInfos.Load(t); ok {
		return known.(*TypeInfo) //nolint:forcetypeassert // the map has no other values
	}
	info := &TypeInfo{
		HasOwnJSON: jsontype.Implements[json.Marshaler](t) || jsontype.Implements[json.Unmarshaler](t) || t == reflect.TypeFor[json.Number]() ||
			jsontype.Implements[encoding.TextMarshaler](t) || jsontype.Implements[encoding.TextUnmarshaler](t),
		hasSetDefaults: reflect.PointerTo(t).Implements(reflect.TypeFor[defaulter]()),
	}
	info.IsList = t.Kind() == reflect.Slice && !info.HasOwnJSON && !jsontype.IsBytes(t)
	switch t.Kind() {
	case reflect.Struct:
		info.addFields(t)
		info.hasHiddenData = info.unfit != "" || slices.ContainsFunc(reflect.VisibleFields(t), isHidden)
		info.mayHaveLinks = mayHaveLinks(t)
		info.IsFlat = len(info.DeepFields) == 0 && !info.IsOpaque()
	case reflect.Array:
		info.IsFlat = InfoOf(t.Elem()).IsFlat
	default:
		info.IsFlat = IsScalar(t.Kind())
	}
	typeInfos.Store(t, info)
	return info
}

// mayHaveLinks reports whether a struct has a list or map of structs, and another field with pointers to that type.
func mayHaveLinks(t reflect.Type) bool {
	for items := range t.Fields() {
		item := itemTypeOf(items.Type)
		target := jsontype.WithoutPointers(item)
		if isCollection := item != items.Type; !isCollection || target.Kind() != reflect.Struct {
			continue
		}
		for other := range t.Fields() {
			if other.Name != items.Name && itemTypeOf(itemTypeOf(other.Type)) == reflect.PointerTo(target) {
				return true
			}
		}
	}
	return false
}

// itemTypeOf returns the type of the items of a slice or map, and otherwise t.
func itemTypeOf(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Slice || t.Kind() == reflect.Map {
		return t.Elem()
	}
	return t
}

func isHidden(f reflect.StructField) bool {
	isEmbeddedStruct := f.Anonymous && f.Type.Kind() == reflect.Struct
	isPrivate := !f.IsExported() && !isEmbeddedStruct
	return f.Tag.Get("json") == "-" || isPrivate
}

func (info *TypeInfo) addFields(t reflect.Type) {
	info.byName = map[string]Field{}
	for _, f := range jsontype.Fields(t) {
		if _, err := reflect.Zero(t).FieldByIndexErr(f.Index); err != nil {
			info.unfit = fmt.Sprintf("is a %v, whose field %s is in an embedded pointer: embed the struct itself", t, f.Name)
			continue
		}
		if _, exists := info.byName[f.Name]; exists {
			info.unfit = fmt.Sprintf("is a %v, which has two fields with the name %q", t, f.Name)
		}
		one := Field{f.Name, f.Index, jsontype.IsQuoted(f)}
		info.Fields, info.names, info.byName[f.Name] = append(info.Fields, one), append(info.names, f.Name), one
		if !InfoOf(f.Type).IsFlat {
			info.DeepFields = append(info.DeepFields, one)
		}
	}
}

// NewValue returns a variable with the defaults of its type.
func NewValue(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	setDefaults(v)
	return v
}

var typesWithDefaults sync.Map //nolint:gochecknoglobals // a cache from reflect.Type to []reflect.Type

// TypesWithDefaults returns the structs with a method SetDefaults that a value of the type t can contain.
func TypesWithDefaults(t reflect.Type) (found []reflect.Type) {
	if known, ok := typesWithDefaults.Load(t); ok {
		return known.([]reflect.Type) //nolint:forcetypeassert // the map has no other values
	}
	seen := map[reflect.Type]bool{}
	var search func(t reflect.Type)
	search = func(t reflect.Type) {
		if seen[t] {
			return
		}
		seen[t] = true
		switch t.Kind() {
		case reflect.Map, reflect.Slice, reflect.Array, reflect.Pointer:
			search(t.Elem())
		case reflect.Struct:
			if InfoOf(t).hasSetDefaults {
				found = append(found, t)
			}
			for _, f := range InfoOf(t).Fields {
				search(t.FieldByIndex(f.Index).Type)
			}
		}
	}
	search(t)
	typesWithDefaults.Store(t, found)
	return found
}

// NewPrivateValue is like NewValue, for encoding/json, which would write into the package variables that SetDefaults has used.
func NewPrivateValue(t reflect.Type) reflect.Value {
	v := NewValue(t)
	copyObjects(v, true, 0)
	return v
}

// setDefaults calls SetDefaults of a zero struct. It begins with the structs in its fields, so the outer struct decides.
func setDefaults(v reflect.Value) {
	if v.Kind() != reflect.Struct {
		return
	}
	info := InfoOf(v.Type())
	if !info.HasOwnJSON {
		for _, f := range info.Fields {
			setDefaults(v.FieldByIndex(f.Index))
		}
	}
	if info.hasSetDefaults {
		v.Addr().Interface().(defaulter).SetDefaults() //nolint:forcetypeassert // see hasSetDefaults
	}
}

// Problem is an error in a part of a state. Its path is collected from the inside out, so that success costs nothing.
type Problem struct { //nolint:errname // most problems only collect a path, and never become an error
	reversedPath []string
	text         string
	// root begins the path. The default is "state".
	root string
}

// NewProblem returns a problem with an empty path.
func NewProblem(format string, args ...any) *Problem {
	return &Problem{text: fmt.Sprintf(format, args...)}
}

// In adds the name of a member or the index of an item to the beginning of the path.
func (p *Problem) In(part any) *Problem {
	p.reversedPath = append(p.reversedPath, fmt.Sprint(part))
	return p
}

// PathText returns the path with dots, and shortens a long path.
func (p *Problem) PathText() string {
	const maxBytes = 500
	parts := append(slices.Clone(p.reversedPath), cmp.Or(p.root, "state"))
	slices.Reverse(parts)
	return input.Cut(strings.Join(parts, "."), maxBytes)
}

// Error returns a sentence that begins with the path.
func (p *Problem) Error() string { return p.PathText() + " " + p.text }

// PartType returns the type of a member or an item, or the type any if t doesn't show it.
func PartType(t reflect.Type, name string) reflect.Type {
	if kind := t.Kind(); kind == reflect.Map || kind == reflect.Slice || kind == reflect.Array {
		return t.Elem()
	}
	if f, exists := InfoOf(t).byName[name]; exists {
		return t.FieldByIndex(f.Index).Type
	}
	return reflect.TypeFor[any]()
}

// CatchPanic turns a panic of the user's SetDefaults, MarshalJSON or UnmarshalJSON into an error.
func CatchPanic(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("panic in a method of the state: %v", p)
	}
}
