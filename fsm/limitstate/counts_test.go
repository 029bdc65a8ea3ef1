package limitstate_test

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// A limit admits one run more than it has free places, because an admitted run may find no suitable worker.
func TestKeyAdmitsFewMoreThanItHasPlaces(t *testing.T) {
	free, pinned := &limitstate.Claim{}, &limitstate.Claim{Worker: "w"}
	for _, x := range []struct {
		name string
		n    limitstate.Counts
		of   *limitstate.Claim
		want bool
	}{
		{"nobody is there", limitstate.Counts{}, free, true},
		{"as many are called as there are places", limitstate.Counts{Admitted: 2}, free, true},
		{"one more is called", limitstate.Counts{Admitted: 3}, free, false},
		{"no place is free", limitstate.Counts{Holding: 2}, free, false},
		{"no place is free, and the run has a worker", limitstate.Counts{Holding: 2}, pinned, false},
		{"others are called, and the run has a worker", limitstate.Counts{Admitted: 9}, pinned, true},
		{"nine whose workers may be busy are ahead", limitstate.Counts{AdmittedPinned: 9}, pinned, true},
		{"ten are", limitstate.Counts{AdmittedPinned: 10}, pinned, false},
		{"ten are ahead of one without a worker", limitstate.Counts{AdmittedPinned: 10}, free, true},
	} {
		if got := x.n.HasPlace(x.of, 2); got != x.want {
			t.Errorf("%s: got room %t, want %t", x.name, got, x.want)
		}
	}
}

func TestRateLimitAdmitsClaimsForItsFreeUnits(t *testing.T) {
	free, pinned := &limitstate.Claim{}, &limitstate.Claim{Worker: "w"}
	for _, x := range []struct {
		name  string
		n     limitstate.Counts
		of    *limitstate.Claim
		units int64
		want  bool
	}{
		{"all that is left", limitstate.Counts{}, free, 10, true},
		{"more than is left", limitstate.Counts{}, free, 11, false},
		{"what the called ones leave", limitstate.Counts{Admitted: 5, Units: 4}, free, 6, true},
		{"one unit more, behind two", limitstate.Counts{Admitted: 2, Units: 5}, free, 6, false},
		{"one unit more, behind one that may find no worker", limitstate.Counts{Admitted: 1, Units: 5}, free, 6, true},
		{"one unit more, behind seven whose workers may be busy", limitstate.Counts{AdmittedPinned: 7, Units: 5}, pinned, 6, true},
		{"behind eight", limitstate.Counts{AdmittedPinned: 8, Units: 5}, pinned, 6, false},
		{"one entry has called 31", limitstate.Counts{Admitted: 16, AdmittedPinned: 15}, free, 1, true},
		{"one entry has called 32", limitstate.Counts{Admitted: 16, AdmittedPinned: 16}, free, 1, false},
	} {
		if got := x.n.HasUnits(x.of, x.units, 10); got != x.want {
			t.Errorf("%s: got admitted %t, want %t", x.name, got, x.want)
		}
	}
}
