package objects

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// layout describes where the values of a type can have objects. It spares a walk the lookups of types.
type layout struct {
	typ  reflect.Type
	kind reflect.Kind
	size uintptr
	// elem describes the items of an array, a slice or a map, or the target of a pointer.
	elem *layout
	// fields contains the fields of a struct that aren't flat.
	fields []field
	// isFlat is true if a value has no objects and no times.
	isFlat, isTime, hasOwnJSON bool
	// isOpaque is true if only the struct's own methods can copy it. containsOpaque is also true if a field or an array's item is
	// opaque.
	isOpaque, containsOpaque bool
}

type field struct {
	*layout

	name  string
	index []int
	// isHidden is true if only the struct's own JSON can store the field.
	isHidden bool
}

func (f *field) of(v reflect.Value) reflect.Value {
	if len(f.index) == 1 {
		return v.Field(f.index[0])
	}
	return v.FieldByIndex(f.index)
}

// layoutKey identifies a layout. Inside of a type with its own JSON, all fields count, and elsewhere only the stored fields.
type layoutKey struct {
	reflect.Type

	inOwnJSON bool
}

var layouts sync.Map //nolint:gochecknoglobals // a cache from layoutKey to *layout

func layoutOf(t reflect.Type) *layout { return findLayout(layoutKey{Type: t}) }

func findLayout(key layoutKey) *layout {
	if known, ok := layouts.Load(key); ok {
		return known.(*layout) //nolint:forcetypeassert // the map has no other values
	}
	b := layoutBuilder{built: map[layoutKey]*layout{}}
	l := b.build(key)
	for len(b.pending) > 0 {
		next := b.pending[0]
		b.pending = b.pending[1:]
		next()
	}
	layouts.Store(key, l)
	return l
}

// layoutBuilder follows references last, so that a type that refers to itself is complete when its properties are used.
type layoutBuilder struct {
	built   map[layoutKey]*layout
	pending []func()
}

func (b *layoutBuilder) build(key layoutKey) *layout {
	if l := b.built[key]; l != nil {
		return l
	}
	t := key.Type
	l := &layout{typ: t, kind: t.Kind(), size: t.Size(), isTime: t == reflect.TypeFor[time.Time]()}
	b.built[key] = l
	if l.isTime || isImmutable(t) {
		l.isFlat = !l.isTime
		return l
	}
	info := statejson.InfoOf(t)
	l.hasOwnJSON = info.HasOwnJSON && l.kind != reflect.Pointer && l.kind != reflect.Interface
	inOwnJSON := key.inOwnJSON || l.hasOwnJSON
	switch l.kind {
	case reflect.Map, reflect.Slice, reflect.Pointer:
		b.pending = append(b.pending, func() { l.elem = b.build(layoutKey{t.Elem(), inOwnJSON}) })
	case reflect.Array:
		l.elem = b.build(layoutKey{t.Elem(), inOwnJSON})
		l.isFlat, l.containsOpaque = l.elem.isFlat, l.elem.containsOpaque
	case reflect.Struct:
		b.addFields(l, t, inOwnJSON)
		l.isFlat = len(l.fields) == 0
		l.isOpaque = !l.isFlat && info.IsOpaque()
		l.containsOpaque = l.isOpaque || slices.ContainsFunc(l.fields, func(f field) bool { return f.containsOpaque })
	default:
		l.isFlat = l.kind != reflect.Interface
	}
	return l
}

func (b *layoutBuilder) addFields(l *layout, t reflect.Type, inOwnJSON bool) {
	if inOwnJSON {
		for f := range t.Fields() {
			tag := f.Tag.Get("json")
			name, _, _ := strings.Cut(tag, ",")
			isEmbeddedStruct := f.Anonymous && f.Type.Kind() == reflect.Struct
			isHidden := tag == "-" || !f.IsExported() && !isEmbeddedStruct
			l.fields = append(l.fields, field{b.build(layoutKey{f.Type, true}), cmp.Or(name, f.Name), f.Index, isHidden})
		}
	} else {
		for _, f := range statejson.InfoOf(t).Fields {
			l.fields = append(l.fields, field{b.build(layoutKey{Type: t.FieldByIndex(f.Index).Type}), f.Name, f.Index, false})
		}
	}
	l.fields = slices.DeleteFunc(l.fields, func(f field) bool { return f.isFlat })
}

// isImmutable reports whether the documentation of a type promises that no method changes the objects to which it refers.
func isImmutable(t reflect.Type) bool {
	if t == reflect.TypeFor[*time.Location]() {
		return true
	}
	name, _, _ := strings.Cut(t.Name(), "[")
	switch t.PkgPath() + "." + name {
	case "net/netip.Addr", "net/netip.AddrPort", "net/netip.Prefix", "unique.Handle", "reflect.Type", "regexp.Regexp",
		"golang.org/x/text/language.Tag", "github.com/shopspring/decimal.Decimal":
		return true
	}
	return false
}
