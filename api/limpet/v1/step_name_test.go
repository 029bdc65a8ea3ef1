package limpetv1_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestNamesOfInnerSteps(t *testing.T) {
	bank := limpetv1.InnerStepName(&limpetv1.StepName{Name: "tool:7", Count: 2}, "bank")
	pay := limpetv1.InnerStepName(&limpetv1.StepName{Name: bank, Count: 1}, "3:pay")
	if want := "2:tool:7\x001:bank\x003:pay"; pay != want || limpetv1.JoinStepName(limpetv1.SplitStepName(pay)) != want {
		t.Errorf("the name is %q, want %q", pay, want)
	}
	for name, want := range map[string]string{pay: "tool:7 #2 > bank > 3:pay", "3:pay": "3:pay"} {
		if got := limpetv1.StepTitle(name); got != want {
			t.Errorf("the title is %q, want %q", got, want)
		}
	}
}
