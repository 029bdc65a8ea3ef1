package statejson

import (
	"bytes"
	"cmp"
	"fmt"
	"math"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"
)

// difference is the first place at which two values differ. Its problem has only the path.
type difference struct {
	Problem

	a, b reflect.Value
	// isOmitted is true inside a field that is unexported or has the tag `json:"-"`.
	isOmitted bool
}

func (d *difference) at(part any) *difference {
	_ = d.In(part) // it returns d
	return d
}

// PathOfDifference returns the path of the first place at which two values differ, or "".
func PathOfDifference(a, b reflect.Value) string {
	if d := findDifference(a, b, 0); d != nil {
		return d.PathText()
	}
	return ""
}

// IsEqual reports whether two values are equal by the rules of findDifference.
func IsEqual(a, b reflect.Value) bool { return findDifference(a, b, 0) == nil }

// CheckExact returns an error unless a state equals the value that other workers would read.
func CheckExact(state, read reflect.Value) error {
	d := findDifference(state, read, 0)
	if d == nil {
		return nil
	}
	d.text = fmt.Sprintf("is %s, but would be read as %s", describe(d.a), describe(d.b))
	if start := startOfExcerpt(d.a, d.b); start > 0 {
		d.text = fmt.Sprintf("has %.100q from byte %d on, but would be read with %.100q", d.a.String()[start:], start, d.b.String()[start:])
	}
	if d.a.IsValid() && d.a.Type() == reflect.TypeFor[time.Time]() && d.a.CanInterface() {
		if t, _ := reflect.TypeAssert[time.Time](d.a); zoneName(t) != "" {
			d.text = fmt.Sprintf("has the time zone %s, but JSON has only its offset; assign value.UTC(), and keep the name of the zone in a string", zoneName(t))
		}
	}
	if d.isOmitted {
		d.text = `would be lost, because the field is unexported or has the tag json:"-"; keep such data in the instance instead`
	}
	return &d.Problem
}

// startOfExcerpt returns a position shortly before the first difference of two strings. It returns 0 for other values.
func startOfExcerpt(a, b reflect.Value) int {
	if a.Kind() != reflect.String || b.Kind() != reflect.String || a.Type() != b.Type() {
		return 0
	}
	const contextBytes = 40
	x, y, same := a.String(), b.String(), 0
	for same < min(len(x), len(y)) && x[same] == y[same] {
		same++
	}
	start := max(0, same-contextBytes)
	for start > 0 && !utf8.RuneStart(x[start]) {
		start--
	}
	return start
}

func describe(v reflect.Value) string {
	switch kind := v.Kind(); {
	case !v.IsValid(), kind == reflect.Pointer && v.IsNil():
		return "nil"
	case kind == reflect.String:
		return fmt.Sprintf("the %v %.100q", v.Type(), v.String())
	case kind <= reflect.Complex128:
		return fmt.Sprintf("the %v %v", v.Type(), v)
	case kind == reflect.Slice || kind == reflect.Map:
		return fmt.Sprintf("a %v of length %d", v.Type(), v.Len())
	}
	return fmt.Sprintf("a %v", v.Type())
}

// findDifference returns nil if a and b are equal. Unlike in [reflect.DeepEqual], a nil slice or map equals an empty one, and
// times need only the same instant, offset and named zone. If a type has its own JSON, this JSON stands for its unexported data.
func findDifference(a, b reflect.Value, depth int) *difference {
	switch {
	case !a.IsValid() && !b.IsValid():
		return nil
	case !a.IsValid() || !b.IsValid() || a.Type() != b.Type():
		return &difference{a: a, b: b}
	}
	return findDifferenceInType(a, b, depth)
}

// findDifferenceInType is findDifference for two valid values of one type.
func findDifferenceInType(a, b reflect.Value, depth int) *difference {
	isSame := false
	switch kind := a.Kind(); {
	case depth > 2*maxDepth:
	case kind == reflect.String:
		isSame = a.String() == b.String()
	case a.CanInt():
		isSame = a.Int() == b.Int()
	case kind == reflect.Struct:
		return findDifferenceInStruct(a, b, depth)
	case kind == reflect.Pointer && a.UnsafePointer() == b.UnsafePointer():
		isSame = true
	case kind == reflect.Pointer || kind == reflect.Interface:
		return findDifference(a.Elem(), b.Elem(), depth+1)
	case kind == reflect.Slice && HasBytes(a, b):
		isSame = bytes.Equal(a.Bytes(), b.Bytes())
		if !isSame && InfoOf(a.Type()).HasOwnJSON {
			isSame = hasSameJSON(a, b)
		}
	case kind == reflect.Slice || kind == reflect.Array || kind == reflect.Map:
		return findDifferenceInItems(a, b, depth)
	case a.CanFloat():
		isSame = math.Float64bits(a.Float()) == math.Float64bits(b.Float())
	case kind == reflect.Func:
		isSame = a.Pointer() == b.Pointer()
	default:
		isSame = a.Equal(b)
	}
	if isSame {
		return nil
	}
	return &difference{a: a, b: b}
}

// HasBytes reports whether one of two slices of the same type contains bytes. That is faster than a look at the type.
func HasBytes(a, b reflect.Value) bool {
	if a.Len() == 0 {
		a = b
	}
	return a.Len() > 0 && a.Index(0).Kind() == reflect.Uint8
}

func findDifferenceInItems(a, b reflect.Value, depth int) *difference {
	if a.Len() != b.Len() {
		return &difference{a: a, b: b}
	}
	if a.Kind() != reflect.Array && a.UnsafePointer() == b.UnsafePointer() {
		return nil
	}
	if a.Kind() == reflect.Map {
		for entry := a.MapRange(); entry.Next(); {
			key := entry.Key()
			if d := findDifference(entry.Value(), b.MapIndex(key), depth+1); d != nil {
				return d.at(key)
			}
		}
		return nil
	}
	for i := range a.Len() {
		if d := findDifferenceInType(a.Index(i), b.Index(i), depth+1); d != nil {
			return d.at(i)
		}
	}
	return nil
}

func findDifferenceInStruct(a, b reflect.Value, depth int) *difference {
	t := a.Type()
	if t == reflect.TypeFor[time.Time]() && a.CanInterface() {
		x, _ := reflect.TypeAssert[time.Time](a)
		y, _ := reflect.TypeAssert[time.Time](b)
		_, xOffset := x.Zone()
		if _, yOffset := y.Zone(); x.Equal(y) && xOffset == yOffset && zoneName(x) == zoneName(y) {
			return nil
		}
		return &difference{a: a, b: b}
	}
	for i := range a.NumField() {
		d := findDifferenceInType(a.Field(i), b.Field(i), depth+1)
		if d == nil {
			continue
		}
		f := t.Field(i)
		if !f.IsExported() && InfoOf(t).HasOwnJSON && a.CanInterface() {
			if hasSameJSON(a, b) {
				continue
			}
			return &difference{a: a, b: b}
		}
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if f.Anonymous && name == "" && f.Type.Kind() == reflect.Struct {
			return d
		}
		if !f.IsExported() || f.Tag.Get("json") == "-" {
			return &difference{Problem: Problem{reversedPath: []string{f.Name}}, isOmitted: true}
		}
		return d.at(cmp.Or(name, f.Name))
	}
	return nil
}

// zoneName returns the name of a time's location, or "" if its offset describes it fully. time.Parse gives names such as GMT to
// constant offsets. The local zone has no name, because decoding can return it.
func zoneName(t time.Time) string {
	zone := t.Location()
	if zone == time.Local || zone == time.UTC {
		return ""
	}
	if start, end := t.ZoneBounds(); start.IsZero() && end.IsZero() {
		return ""
	}
	return zone.String()
}

func hasSameJSON(a, b reflect.Value) bool {
	if !a.CanInterface() {
		return false
	}
	x, xProblem := Marshal(a)
	y, yProblem := Marshal(b)
	return xProblem == nil && yProblem == nil && bytes.Equal(x, y)
}
