package testbed

import "testing"

func TestQuantilesInterpolate(t *testing.T) {
	for q, want := range map[float64]float64{0: 10, 0.25: 17.5, 0.5: 25, 1: 40} {
		if got := Quantile([]float64{40, 10, 30, 20}, q); got != want {
			t.Errorf("quantile %v: got %v, want %v", q, got, want)
		}
	}
}

func TestNumbersHaveCommasOnlyBetweenWholeDigits(t *testing.T) {
	for value, want := range map[float64]string{0.5: "0.5000", -123: "-123.0000", 1234567.25: "1,234,567.2500"} {
		if got := Number(value, 4); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
