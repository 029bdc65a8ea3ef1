package fsm_test

import (
	"reflect"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// fieldOf returns an unexported field of a machine.
func fieldOf[T any](m *fsm.Machine, name string) T {
	value, ok := reflect.TypeAssert[T](tables.Writable(reflect.ValueOf(m).Elem().FieldByName(name)))
	if !ok {
		panic("the field " + name + " has another type")
	}
	return value
}

// currentNews returns the news of the current entry.
func currentNews(m *fsm.Machine) []fsm.News { return fieldOf[[]fsm.News](m, "news") }

// currentValueWrites returns the writes of the current entry so far.
func currentValueWrites(m *fsm.Machine) []state.ValueWrite {
	return fieldOf[*state.State](m, "st").ValueWrites()
}

// unfinishedWork returns the names of the lists of work for the end of a command that are not empty. It finds the lists
// by their type, so it also checks new ones.
func unfinishedWork(m *fsm.Machine) (names []string) {
	outputs := []string{"effects", "queueTimes", "news", "requestedEvaluations"}
	machine := reflect.ValueOf(m).Elem()
	for _, v := range []reflect.Value{machine, machine.FieldByName("limits")} {
		for i := range v.NumField() {
			if f := v.Field(i); f.Kind() == reflect.Slice && f.Len() > 0 && !slices.Contains(outputs, v.Type().Field(i).Name) {
				names = append(names, v.Type().Field(i).Name)
			}
		}
	}
	return names
}
