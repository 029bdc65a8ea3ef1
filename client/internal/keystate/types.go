package keystate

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
	"github.com/limpet-dev/limpet/internal/input"
)

// maxDepth limits the nesting of a value, so that a value that contains itself causes an error.
const maxDepth = 1000

// typeInfo describes how the values of a type are stored.
type typeInfo struct {
	// hasOwnJSON is true if the type has its own methods for JSON or text. Then encoding/json encodes its values.
	hasOwnJSON bool
	// isList is true for a slice that is stored item by item.
	isList         bool
	hasSetDefaults bool
	// isFlat is true if a value contains no references and no hidden data of a type with its own JSON.
	isFlat bool
	// The other fields are for structs. unfit explains why the struct can't be stored, or is empty.
	fields []field
	names  []string
	byName map[string]field
	unfit  string
	// deepFields contains the fields that aren't flat.
	deepFields []field
	// hasHiddenData is true if the struct has data outside of fields, such as an unexported field.
	hasHiddenData bool
	// mayHaveLinks is true if one field can point to the items of another, as an index does. UnmarshalJSON can restore such links.
	mayHaveLinks bool
}

// isOpaque reports whether only the struct's own methods can copy it.
func (info *typeInfo) isOpaque() bool {
	return info.hasOwnJSON && (info.hasHiddenData || info.mayHaveLinks)
}

func isScalar(kind reflect.Kind) bool { return kind <= reflect.Complex128 || kind == reflect.String }

type field struct {
	name  string
	index []int
	// isQuoted is true for the option "string" in the field's tag.
	isQuoted bool
}

type defaulter interface{ SetDefaults() }

var typeInfos sync.Map //nolint:gochecknoglobals // a cache from reflect.Type to *typeInfo

func infoOf(t reflect.Type) *typeInfo {
	if known, ok := typeInfos.Load(t); ok {
		return known.(*typeInfo) //nolint:forcetypeassert // the map has no other values
	}
	info := &typeInfo{
		hasOwnJSON: jsontype.Implements[json.Marshaler](t) || jsontype.Implements[json.Unmarshaler](t) || t == reflect.TypeFor[json.Number]() ||
			jsontype.Implements[encoding.TextMarshaler](t) || jsontype.Implements[encoding.TextUnmarshaler](t),
		hasSetDefaults: reflect.PointerTo(t).Implements(reflect.TypeFor[defaulter]()),
	}
	info.isList = t.Kind() == reflect.Slice && !info.hasOwnJSON && !jsontype.IsBytes(t)
	switch t.Kind() {
	case reflect.Struct:
		info.addFields(t)
		info.hasHiddenData = info.unfit != "" || slices.ContainsFunc(reflect.VisibleFields(t), isHidden)
		info.mayHaveLinks = mayHaveLinks(t)
		info.isFlat = len(info.deepFields) == 0 && !info.isOpaque()
	case reflect.Array:
		info.isFlat = infoOf(t.Elem()).isFlat
	default:
		info.isFlat = isScalar(t.Kind())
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

func (info *typeInfo) addFields(t reflect.Type) {
	info.byName = map[string]field{}
	for _, f := range jsontype.Fields(t) {
		if _, err := reflect.Zero(t).FieldByIndexErr(f.Index); err != nil {
			info.unfit = fmt.Sprintf("is a %v, whose field %s is in an embedded pointer: embed the struct itself", t, f.Name)
			continue
		}
		if _, exists := info.byName[f.Name]; exists {
			info.unfit = fmt.Sprintf("is a %v, which has two fields with the name %q", t, f.Name)
		}
		one := field{f.Name, f.Index, isScalar(jsontype.WithoutPointers(f.Type).Kind()) && slices.Contains(strings.Split(f.Tag.Get("json"), ",")[1:], "string")}
		info.fields, info.names, info.byName[f.Name] = append(info.fields, one), append(info.names, f.Name), one
		if !infoOf(f.Type).isFlat {
			info.deepFields = append(info.deepFields, one)
		}
	}
}

// newValue returns a variable with the defaults of its type.
func newValue(t reflect.Type) reflect.Value {
	v := reflect.New(t).Elem()
	setDefaults(v)
	return v
}

// newPrivateValue is like newValue, for encoding/json, which would write into the package variables that SetDefaults has used.
func newPrivateValue(t reflect.Type) reflect.Value {
	v := newValue(t)
	copyObjects(v, true, 0)
	return v
}

// setDefaults calls SetDefaults of a zero struct. It begins with the structs in its fields, so the outer struct decides.
func setDefaults(v reflect.Value) {
	if v.Kind() != reflect.Struct {
		return
	}
	info := infoOf(v.Type())
	if !info.hasOwnJSON {
		for _, f := range info.fields {
			setDefaults(v.FieldByIndex(f.index))
		}
	}
	if info.hasSetDefaults {
		v.Addr().Interface().(defaulter).SetDefaults() //nolint:forcetypeassert // see hasSetDefaults
	}
}

// problem is an error in a part of a state. Its path is collected from the inside out, so that success costs nothing.
type problem struct {
	reversedPath []string
	text         string
	// root begins the path. The default is "state".
	root string
}

func newProblem(format string, args ...any) *problem {
	return &problem{text: fmt.Sprintf(format, args...)}
}

// in adds the name of a member or the index of an item to the beginning of the path.
func (p *problem) in(part any) *problem {
	p.reversedPath = append(p.reversedPath, fmt.Sprint(part))
	return p
}

func (p *problem) pathText() string {
	const maxBytes = 500
	parts := append(slices.Clone(p.reversedPath), cmp.Or(p.root, "state"))
	slices.Reverse(parts)
	return input.Cut(strings.Join(parts, "."), maxBytes)
}

// Error returns a sentence that begins with the path.
func (p *problem) Error() string { return p.pathText() + " " + p.text }
