package netlimit

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestOldestOfLargestOrigin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c ConnsByOrigin[string, int]
		for i, from := range []string{"a", "b", "b", "a", "b", "c"} {
			c.Add(from, i)
			time.Sleep(time.Second)
		}
		for _, want := range []int{1, 0, 2, 3, 4, 5} {
			from := c.LargestOrigin()
			before := c.CountFrom(from)
			if got, _ := c.Oldest(from); got != want {
				t.Errorf("got %d of %s, want %d", got, from, want)
			}
			if _, removed := c.MakeRoom(c.Len() + 1); removed {
				t.Error("a connection was removed although there was room")
			}
			if got, removed := c.MakeRoom(c.Len()); got != want || !removed || c.Remove(from, want) || c.CountFrom(from) != before-1 {
				t.Errorf("%d was not removed exactly once", want)
			}
		}
		if c.Len() != 0 || c.LargestOrigin() != "" {
			t.Errorf("%d connections are left, want none", c.Len())
		}
	})
}

func TestDescriptorsLeftForNode(t *testing.T) {
	for _, files := range []int{128, 256, 300, 1024, 65_536, 1 << 20} {
		d := divideDescriptors(files)
		if left := files - d.Callers - d.Peers - d.Gossip; d.Callers < files/4 || left < keptMin {
			t.Errorf("limit of %d files: got %d for the node itself with %+v", files, left, d)
		}
	}
}

func TestDescriptorShares(t *testing.T) {
	for files, want := range map[int]Descriptors{1: {1, 1, 1}, 128: {48, 8, 8}, 1024: {640, 64, 64}, 65_536: {64_000, 256, 256}} {
		if got := divideDescriptors(files); got != want {
			t.Errorf("limit of %d files: got %+v, want %+v", files, got, want)
		}
	}
}

func TestSite(t *testing.T) {
	for _, c := range []struct{ a, b addr }{
		{"10.0.0.1:1", "10.0.0.1:2"}, {"10.0.0.1:1", "[::ffff:10.0.0.1]:2"}, {"[2001:db8::1]:1", "[2001:db8::ffff:2]:1"},
	} {
		if Site(c.a) != Site(c.b) {
			t.Errorf("%s and %s have different sites", c.a, c.b)
		}
	}
	if Site(addr("10.0.0.1:1")) == Site(addr("10.0.0.2:1")) || Site(addr("[2001:db8::1]:1")) == Site(addr("[2001:db8:0:1::1]:1")) {
		t.Error("different addresses have the same site")
	}
}
