package limitstate_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/limitstate"
)

const workflowID = "0a1b2c3d-0000-4000-8000-000000000001"

func TestPartsOfKeysAreFoundAgain(t *testing.T) {
	const sum = 1<<63 | 5
	key := limitstate.WorkflowKey(workflowID, sum, "user/7")
	if w, s, ok := limitstate.SplitKey(key); w != workflowID || s != sum || !ok {
		t.Errorf("%q: got workflow %q, checksum %x, %t", key, w, s, ok)
	}
	if limitstate.KeyValue(key) != "user/7" || limitstate.IsRateKey(key) {
		t.Errorf("%q: got value %q, want user/7", key, limitstate.KeyValue(key))
	}
	if a, b := limitstate.LimitPrefix(key), limitstate.LimitPrefix(limitstate.WorkflowKey(workflowID, sum, "")); a != b {
		t.Errorf("two keys of one limit: got prefixes %q and %q", a, b)
	}
	line := limitstate.RateKey("t", "api", "w/a")
	if tenant, name, ok := limitstate.SplitRateKey(line); tenant != "t" || name != "api" || !ok || limitstate.KeyValue(line) != "api" {
		t.Errorf("%q: got tenant %q, rate limit %q, %t", line, tenant, name, ok)
	}
	if a, b := limitstate.LimitPrefix(line), limitstate.LimitPrefix(limitstate.RateKey("t", "api", "w/b")); a != b {
		t.Errorf("two queues of one rate limit: got prefixes %q and %q", a, b)
	}
	if _, _, ok := limitstate.SplitKey("short"); ok {
		t.Error("SplitKey accepts a string that is not a key")
	}
}

// All queues of a shared limit have the same base key, so that the runs with a place are counted together.
func TestQueuesOfSharedLimitHaveOneBaseKey(t *testing.T) {
	shared := limitstate.TenantKey(workflowID, 1<<63|5, "all")
	line := limitstate.QueueKey(shared, "w/a")
	for key, place := range map[string]string{line: shared, limitstate.QueueKey(shared, "w/b"): shared, shared: shared} {
		if owner, sum, ok := limitstate.SplitKey(key); limitstate.BaseKey(key) != place || !limitstate.IsTenantKey(key) || owner != workflowID || sum != 1<<63|5 || !ok {
			t.Errorf("%q: got base key %q, tenant %q, checksum %x, %t", key, limitstate.BaseKey(key), owner, sum, ok)
		}
	}
	below := limitstate.ChildKey(line, "r1")
	if limitstate.ClaimAbove(below) != "r1" || limitstate.ClaimAbove(line) != "" || limitstate.BaseKey(below) != shared || below == limitstate.ChildKey(limitstate.QueueKey(shared, "w/b"), "r1") {
		t.Errorf("%q: got claim above %q, want r1", below, limitstate.ClaimAbove(below))
	}
	own := limitstate.WorkflowKey(workflowID, 1<<63|5, "all")
	if below = limitstate.ChildKey(own, "r1"); limitstate.ClaimAbove(below) != "r1" || limitstate.BaseKey(below) != own || limitstate.KeyValue(below) != "all" {
		t.Errorf("%q: got claim above %q and base key %q", below, limitstate.ClaimAbove(below), limitstate.BaseKey(below))
	}
	for _, key := range []string{own, limitstate.RateKey("t", "api", "w/^a")} {
		if limitstate.ClaimAbove(key) != "" {
			t.Errorf("%q: got claim above %q, want none", key, limitstate.ClaimAbove(key))
		}
		if limitstate.BaseKey(key) != key || limitstate.IsTenantKey(key) {
			t.Errorf("%q: got base key %q, shared %t", key, limitstate.BaseKey(key), limitstate.IsTenantKey(key))
		}
	}
}

// Long values are shortened, and separators are replaced. Different values must still lead to different keys.
func TestLongValuesStayDifferent(t *testing.T) {
	long := strings.Repeat("x", 96)
	if limitstate.ShortValue(long) != long {
		t.Error("a value of 96 bytes is changed, want it unchanged")
	}
	seen := map[string]string{}
	for _, v := range []string{long + "a", long + "b", "a\nb", "a b", "a\x00b", long} {
		s := limitstate.ShortValue(v)
		if other, twice := seen[s]; twice || len(s) > 96 || strings.ContainsAny(s, "\n\x00") {
			t.Errorf("%q: got %q, which is too long, has a separator, or is also the result for %q", v, s, other)
		}
		seen[s] = v
	}
}

// The state of clusters contains keys, so all builds must write the same ones.
func TestFormatOfKeysIsStable(t *testing.T) {
	long := strings.Repeat("é", 50) // two bytes each, so a cut after 48 bytes is between two characters
	for _, c := range []struct{ key, want, limit, value string }{
		{limitstate.WorkflowKey(workflowID, 1<<63|5, "a/b"), workflowID + "/8000000000000005/a/b", workflowID + "/8000000000000005", "a/b"},
		{limitstate.WorkflowKey(workflowID, 1<<63|5, ""), workflowID + "/8000000000000005/", workflowID + "/8000000000000005", ""},
		{limitstate.TenantKey(workflowID, 1<<63|5, "a/b"), "&" + workflowID + "/8000000000000005/a/b", "&" + workflowID + "/8000000000000005", "a/b"},
		{limitstate.QueueKey(limitstate.TenantKey(workflowID, 1<<63|5, "a/b"), "w/c"), "&" + workflowID + "/8000000000000005/a/b\x00w/c", "&" + workflowID + "/8000000000000005", "a/b"},
		{limitstate.RateKey("t", "a/b", "w/c"), "%t/a/b\x00w/c", "%t/a/b", "a/b"},
		{limitstate.ShortValue(long), strings.Repeat("é", 24) + "~373de599eedc0f98c4cb3afc56287ce", "", ""},
		{limitstate.ShortValue("x" + long), "x" + strings.Repeat("é", 23) + "~e80ddb186baabbf858494dd22a4cbbca", "", ""},
		{limitstate.ShortValue("a\nb\x00c"), "a b c~399b2012999a651338b259e37874ef6e", "", ""},
	} {
		if c.key != c.want || c.limit != "" && (limitstate.LimitPrefix(c.key) != c.limit || limitstate.KeyValue(c.key) != c.value) {
			t.Errorf("got key %q, prefix %q, value %q; want %q, %q, %q", c.key, limitstate.LimitPrefix(c.key), limitstate.KeyValue(c.key), c.want, c.limit, c.value)
		}
	}
	if limitstate.RateLimitID("t", "a") != "t/a" || !limitstate.IsRateKey("%t/a") || limitstate.KeyValue("short") != "" || limitstate.LimitPrefix("short") != "short" {
		t.Error("a part of a key is read as another part")
	}
}
