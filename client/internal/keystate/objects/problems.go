package objects

import (
	"reflect"
	"slices"

	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/statejson"
)

// step is a part of the path of a walk: a field, the current entry of a map, or else the index of an item.
type step struct {
	field *field
	entry *reflect.MapIter
	index int
}

// place describes the place of an object for an error.
type place struct {
	path []any
	// copying is the code that copies the object.
	copying string
}

// placeOf returns the current place of the walk, whose variable is v. The path ends before a hidden field.
func (w *walk) placeOf(v reflect.Value) (p place) {
	for _, s := range w.path {
		switch {
		case s.field != nil && s.field.isHidden:
			p.copying = "value.Clone(), or the function with which its type copies its unexported fields"
			return p
		case s.field != nil:
			p.path = append(p.path, s.field.name)
		case s.entry != nil:
			p.path = append(p.path, jsontype.MemberName(s.entry.Key()))
		default:
			p.path = append(p.path, s.index)
		}
	}
	p.copying = map[reflect.Kind]string{reflect.Map: "maps.Clone(value)", reflect.Slice: "slices.Clone(value)", reflect.Pointer: "new(*value)"}[v.Kind()]
	switch item := layoutOf(v.Type().Elem()); {
	case item.isOpaque && v.Kind() == reflect.Pointer:
		p.copying = "value.Clone(), or the function with which its type copies its unexported fields"
	case !item.isFlat && !item.isTime:
		p.copying += ", with copies of the maps, slices and pointers inside it"
	}
	return p
}

func (p place) problem(format string, args ...any) *statejson.Problem {
	problem := statejson.NewProblem(format, args...)
	for _, part := range slices.Backward(p.path) {
		problem = problem.In(part)
	}
	return problem
}

// newSharingProblem describes an object with the claim c, which is nil for memory that Go doesn't manage. It never names the
// other key, because keys are often the IDs of users.
func newSharingProblem(p place, c *claim) *statejson.Problem {
	reason := "is an object that another key has had too, so the keys' data could be mixed"
	switch {
	case c == nil:
		reason = "is in memory that Go doesn't manage, so other keys could share it unnoticed"
	case c.owner == (defaultsID{}):
		reason = "is an object that the defaults of a class have too, so other keys could get this key's data"
	}
	return p.problem("%s; assign a copy before you change it: %s", reason, p.copying)
}

func newTwoPlacesProblem(second, first place) *statejson.Problem {
	if len(second.path) == 0 { // the state's own variable can't be replaced
		first, second = second, first
	}
	return second.problem("shares its memory with %s, but JSON would store two separate values; refer to the value by an ID or index, or assign a copy: %s",
		first.problem("").PathText(), second.copying)
}
