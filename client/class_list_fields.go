package limpet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/jsontype"
	"github.com/limpet-dev/limpet/client/internal/keystate"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// This file finds the stored lists in the type of a class, and connects them with the state of their instance.

var errUnboundList = errors.New("limpet: no worker has loaded this StoredList: declare it as a field of a class that embeds limpet.Stored, and don't assign to it")

// listField is a field of an instance whose type is a [StoredList].
type listField struct {
	name  string
	index []int
}

// listID identifies a stored list.
type listID struct{ class, key, name string }

// listBinding is the content of a [StoredList]. It is zero until a worker loads the instance.
type listBinding struct {
	listID

	state *keystate.State
}

// anyList is a pointer to a [StoredList] with any type of items.
type anyList interface{ untyped() *listBinding }

func (l *StoredList[T]) untyped() *listBinding { return &l.binding }

// findListFields returns the lists of instances of the type t, including the lists of embedded structs.
func findListFields(t reflect.Type, isStored bool) (lists []listField, _ error) {
	if t = jsontype.WithoutPointers(t); t.Kind() != reflect.Struct {
		return nil, nil
	}
	for _, f := range reflect.VisibleFields(t) {
		if !isOwnStruct(f.Type) || !jsontype.Implements[anyList](f.Type) {
			continue
		}
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		name = cmp.Or(name, f.Name)
		err := checkListName(name)
		switch _, nilEmbedded := reflect.Zero(t).FieldByIndexErr(f.Index); {
		case !isStored:
			err = errors.New("the class stores nothing: embed limpet.Stored")
		case f.Type.Kind() == reflect.Pointer:
			err = errors.New("the field is a pointer: remove the *")
		case nilEmbedded != nil:
			err = errors.New("the field is in an embedded pointer: embed the struct itself")
		case !f.IsExported() || f.Tag.Get("json") == "-":
			err = errors.New(`the field must be exported, and must not have the tag json:"-"`)
		case slices.ContainsFunc(lists, func(other listField) bool { return other.name == name }):
			err = fmt.Errorf("two lists have the name %q", name)
		}
		if err != nil {
			return nil, fmt.Errorf("StoredList %s: %w", f.Name, err)
		}
		lists = append(lists, listField{name, f.Index})
	}
	if len(lists) > limpetv1.MaxKeyLists {
		return nil, fmt.Errorf("the class has %d lists, but the limit is %d", len(lists), limpetv1.MaxKeyLists)
	}
	return lists, nil
}

func checkListName(name string) error {
	if name == "" || input.Text("name", name, limpetv1.MaxStoredNameBytes) != nil {
		return fmt.Errorf("the name of the list is %.300q: must be a text of 1 to %d bytes without NUL", name, limpetv1.MaxStoredNameBytes)
	}
	return nil
}

// bindLists connects the lists of an instance with its state. It returns the name of a list that wasn't connected, or "".
func (s *instanceSet) bindLists(e *instanceEntry) (unbound string) {
	for _, f := range s.class.lists {
		list, _ := reflect.TypeAssert[anyList](reflect.ValueOf(e.instance).Elem().FieldByIndex(f.index).Addr())
		if binding := (listBinding{listID{s.class.name, e.key, f.name}, e.state}); *list.untyped() != binding {
			*list.untyped(), unbound = binding, f.name
		}
	}
	return unbound
}

// undoListAssignments returns an error if the instance has assigned to the field of a list, which doesn't change the stored list.
func (s *instanceSet) undoListAssignments(e *instanceEntry) error {
	if name := s.bindLists(e); name != "" {
		return &StateError{CodeBadState, fmt.Sprintf("%s has assigned to the field of the list %q: use Clear and Append instead", s.title(e), name)}
	}
	return nil
}

// change calls apply with the lists of the ordinary method to which ctx belongs. The action describes the change in errors.
func (b listBinding) change(ctx context.Context, action string, apply func(*keystate.ListChanges) error) error {
	if b.state == nil {
		return NonRetryable(errUnboundList)
	}
	return changeCall(ctx, action, func(call *storedCall) error {
		if err := call.checkState(b.state); err != nil {
			return err
		}
		return apply(&call.lists)
	})
}
