package netlimit

import "testing"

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
