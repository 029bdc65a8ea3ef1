package limpet_test

import (
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// starterStock can take a map that the program shares.
type starterStock struct {
	limpet.Stored[stock]

	starter     map[string]int
	takesInLoad bool
	// rollbacks is nil, or counts by key. It outlives the instance.
	rollbacks map[string]int
}

func (s *starterStock) Load(limpet.Context) error {
	if s.takesInLoad {
		s.State.Counts = s.starter
	}
	return nil
}

func (s *starterStock) Rollback(limpet.Context) error {
	if s.rollbacks != nil {
		s.rollbacks[s.Key]++
	}
	return nil
}

func (s *starterStock) add(_ limpet.Context, item string) (string, error) {
	if len(s.State.Counts) == 0 {
		s.State.Counts = s.starter
	}
	s.State.Counts[item]++
	return fmt.Sprint(s.State.Counts, s.rollbacks[s.Key]), nil
}

func declareStarterStock(c *limpet.Client, name string, instance starterStock) (limpet.AnyClass, *limpet.Method[string, string]) {
	class := limpet.NewClass(c, name, func() *starterStock { return new(instance) }, limpet.ClassOptions{})
	return class, limpet.NewMethod(class, "add", (*starterStock).add)
}

func TestSecondKeyIsRefusedAndTheFirstKeyGoesOn(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster, instance := limpettest.New(t), starterStock{starter: map[string]int{}, rollbacks: map[string]int{}}
		carts, addToCart := declareStarterStock(cluster.Client(), "cart", instance)
		lists, addToList := declareStarterStock(cluster.Client(), "list", instance)
		cluster.StartWorker(limpet.WithClasses(carts, lists))
		_, err := addToCart.Call(t.Context(), "annabel", "a")
		wantNoError(t, err)
		_, err = addToCart.Call(t.Context(), "bob", "b")
		if wantCode(t, err, limpet.CodeBadState, "state.Counts", "maps.Clone(value)"); strings.Contains(fmt.Sprint(err), "annabel") {
			t.Errorf("the error names the other key: %v", err)
		}
		_, err = addToList.Call(t.Context(), "annabel", "c")
		wantCode(t, err, limpet.CodeBadState, "state.Counts")
		clear(instance.rollbacks)
		if got, err := addToCart.Call(t.Context(), "annabel", "a"); got != "map[a:2] 1" {
			t.Errorf("got %s and the error %v, want the key's own items and one rollback", got, err)
		}
	})
}

// exportingStock copies its state into another store when its key leaves.
type exportingStock struct {
	starterStock

	exported *string
	// outages is how often Rollback fails.
	outages *int
}

func (s *exportingStock) Rollback(limpet.Context) error {
	if s.Key != "ann" {
		return nil
	}
	if s.State.Counts["never confirmed"]++; *s.outages > 0 {
		*s.outages--
		return errors.New("the store is down")
	}
	return nil
}

func (s *exportingStock) Save(limpet.Context) error {
	*s.exported = fmt.Sprint(s.State.Counts)
	return nil
}

func TestSaveDoesNotGetTheChangeOfARefusedKey(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		cluster, instance := limpettest.New(t), exportingStock{starterStock{starter: map[string]int{}}, new(""), new(2)}
		class := limpet.NewClass(cluster.Client(), "cart", func() *exportingStock { return new(instance) }, limpet.ClassOptions{Saves: limpet.OnLeave})
		add := limpet.NewMethod(class, "add", (*exportingStock).add)
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := add.Call(t.Context(), "ann", "a")
		wantNoError(t, err)
		_, err = add.Call(t.Context(), "bob", "b")
		wantCode(t, err, limpet.CodeBadState)
		if wantNoError(t, cluster.Release("cart", "ann")); *instance.exported != "map[a:1]" || *instance.outages > 0 {
			t.Errorf("Save has got %s, and Rollback has %d failures left", *instance.exported, *instance.outages)
		}
	})
}

func TestLoadCannotTakeAnotherKeysObject(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster, instance := limpettest.New(t), starterStock{starter: map[string]int{}, takesInLoad: true}
		class := limpet.NewClass(cluster.Client(), "cart", func() *starterStock { return new(instance) }, limpet.ClassOptions{})
		view := limpet.NewMethod(class, "view", func(*starterStock, limpet.Context, struct{}) (int, error) { return 0, nil })
		cluster.StartWorker(limpet.WithClasses(class))
		_, err := view.Call(t.Context(), "ann", struct{}{})
		wantNoError(t, err)
		_, err = view.Call(t.Context(), "bob", struct{}{})
		wantCode(t, err, limpet.CodeBadState, "after Load", "state.Counts")
	})
}

type identity struct {
	ID     string
	Visits int
}

func (i *identity) SetDefaults() { i.ID = rand.Text() }

func TestSharedMethodDoesNotGetADefaultThatCanBeLost(t *testing.T) {
	type visitor struct{ limpet.Stored[identity] }
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := limpettest.New(t)
		class := limpet.NewClass(cluster.Client(), "visitor", func() *visitor { return new(visitor) }, limpet.ClassOptions{})
		visit := limpet.NewMethod(class, "visit", func(v *visitor, _ limpet.Context, _ struct{}) (string, error) { return v.State.ID, nil })
		peek := limpet.NewMethod(class, "peek", func(v *visitor, ctx limpet.Context, _ struct{}) (*identity, error) {
			return v.CopyState(ctx)
		}, limpet.WithShared())
		cluster.StartWorker(limpet.WithClasses(class))
		cluster.SetState("visitor", "k", map[string]int{"Visits": 1})
		_, err := peek.Call(t.Context(), "k", struct{}{})
		wantCode(t, err, limpet.CodeBadState, "state.ID", "ordinary method")
		id, err := visit.Call(t.Context(), "k", struct{}{})
		wantNoError(t, err)
		if got, err := peek.Call(t.Context(), "k", struct{}{}); err != nil || got.ID != id {
			t.Errorf("got %v and the error %v, want the ID %s", got, err, id)
		}
	})
}
