package peers

import (
	"errors"
	"io"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

func TestBadFlagsAreRefused(t *testing.T) {
	for _, c := range []struct{ args, option, got string }{
		{"-rounds 0", "rounds", "0"},
		{"-keys -1", "keys", "-1"},
		{"-keys 1000001", "keys", "1000001"},
		{"-warmup -1s", "warmup", "-1s"},
		{"-duration 0s", "duration", "0s"},
		{"-sync-delay -1ms", "sync-delay", "-1ms"},
		{"-paths go,ruby", "paths", "go,ruby"},
		{"-systems=", "systems", ""},
		{"-loads 1,x", "loads", "1,x"},
		{"-loads 0", "loads", "0"},
		{"-loads 1001", "loads", "1001"},
		{"-paths python -systems jetstream", "paths", "python"},
	} {
		_, err := parseOptions(strings.Fields(c.args), io.Discard)
		if bad, ok := errors.AsType[*bench.OptionError](err); !ok || bad.Option != c.option || bad.Got != c.got {
			t.Errorf("%s: got %v, want an error about the value %q of %s", c.args, err, c.got, c.option)
		}
	}
	if _, err := parseOptions([]string{"go"}, io.Discard); err == nil {
		t.Error("an argument that is not a flag was accepted")
	}
}

func TestFlagsSelectPathsSystemsAndLoads(t *testing.T) {
	o, err := parseOptions(strings.Fields("-paths go,python -systems jetstream,limpet -keys 5 -loads 64,8,64"), io.Discard)
	if err != nil {
		t.Fatal(err)
	}
	want := []path{
		{name: "python", keys: 5, loads: []int{8, 64}, systems: []string{limpet}},
		{name: "go", keys: 5, loads: []int{8, 64}, systems: []string{limpet, jetStream}},
	}
	same := func(a, b path) bool {
		return a.name == b.name && a.keys == b.keys && slices.Equal(a.loads, b.loads) && slices.Equal(a.systems, b.systems)
	}
	if !slices.EqualFunc(o.paths, want, same) {
		t.Errorf("got %v, want %v", o.paths, want)
	}
}

func TestBaselineJoinsEachPath(t *testing.T) {
	o, err := parseOptions(strings.Fields("-paths python -systems limpet -baseline old/limpet"), io.Discard)
	if err != nil || !slices.Equal(systemsOf(o.paths), []string{limpet, baseline}) {
		t.Errorf("got the options %+v and the error %v", o, err)
	}
}

func TestTheOrderOfSystemsAlternates(t *testing.T) {
	systems := allSystems()
	for round, want := range []string{"Limpet Restate JetStream", "JetStream Restate Limpet", "Limpet Restate JetStream"} {
		if got := strings.Join(testbed.InTurn(systems, round), " "); got != want {
			t.Errorf("round %d: got %s, want %s", round, got, want)
		}
	}
}
