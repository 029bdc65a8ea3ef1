package limpet_test

import (
	"fmt"
	"testing"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/client/limpettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestSavesAfterEachCallThatIsNotShared(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		s, cluster := newCounterService(t), limpettest.New(t)
		classes := s.declare(cluster.Client(), limpet.ClassOptions{Saves: limpet.AfterEachCall})
		peek := limpet.NewMethod(s.class, "peek", func(*counter, limpet.Context, struct{}) (int, error) { return 0, nil }, limpet.WithShared())
		cluster.StartWorker(classes)
		_, err := s.add.Call(t.Context(), "a", amount{5})
		wantNoError(t, err)
		_, err = peek.Call(t.Context(), "a", struct{}{})
		wantNoError(t, err)
		if s.wantSteps("load a, add a, save a"); s.stored["a"].total != 5 {
			t.Errorf("the store has %v", s.stored)
		}
	})
}

type savingStock struct{ plainStock }

func (*savingStock) Save(limpet.Context) error { return nil }

// declareWithSaves returns the error of a class that has one method for each of the options.
func declareWithSaves[T any, P interface {
	*T
	limpet.Stateful
}](c *limpet.Client, saves limpet.Saves, opts ...limpet.MethodOption) error {
	class := limpet.NewClass(c, "c", func() P { return new(T) }, limpet.ClassOptions{Saves: saves})
	for i, o := range opts {
		limpet.NewMethod(class, fmt.Sprint("m", i), func(P, limpet.Context, int) (int, error) { return 0, nil }, o)
	}
	_, err := limpet.NewWorker(c, "w", limpet.WithClasses(class))
	return err
}

func TestClassWithSaveSaysWhenItSaves(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, plain := newFakeCluster(t).client, limpet.WithRetries(1)
		wantText(t, fmt.Sprint(declareWithSaves[counter](c, "", limpet.WithSave(), plain)),
			"Saves: limpet.AfterEachCall", "Saves: limpet.OnLeave", "a crash loses confirmed calls")
		wantText(t, fmt.Sprint(declareWithSaves[counter](c, "always", plain)), `Saves is "always"`)
		wantText(t, fmt.Sprint(declareWithSaves[withoutHooks](c, limpet.OnLeave, plain)), "Saves needs a method Save")
		for _, saves := range []limpet.Saves{"", limpet.AfterEachCall} {
			wantText(t, fmt.Sprint(declareWithSaves[savingStock](c, saves, plain)), "stores State with each call", "Saves: limpet.OnLeave")
		}
		wantNoError(t, declareWithSaves[counter](c, "", limpet.WithSave(), limpet.WithShared()))
		wantNoError(t, declareWithSaves[savingStock](c, limpet.OnLeave, plain))
	})
}
