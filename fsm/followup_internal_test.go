package fsm

import (
	"reflect"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// NewsOf returns the news of the current entry.
func NewsOf(m *Machine) []News { return m.news }

// UnfinishedWork returns the names of the lists of work for the end of a command that are not empty. It finds the lists
// by their type, so it also checks new ones.
func UnfinishedWork(m *Machine) (names []string) {
	outputs := []string{"effects", "queueTimes", "news", "requestedEvaluations"}
	for _, v := range []reflect.Value{reflect.ValueOf(m).Elem(), reflect.ValueOf(&m.limits).Elem()} {
		for i := range v.NumField() {
			if f := v.Field(i); f.Kind() == reflect.Slice && f.Len() > 0 && !slices.Contains(outputs, v.Type().Field(i).Name) {
				names = append(names, v.Type().Field(i).Name)
			}
		}
	}
	return names
}

// ValueWritesOf returns the writes of the current entry so far.
func ValueWritesOf(m *Machine) []state.ValueWrite { return m.st.ValueWrites() }
