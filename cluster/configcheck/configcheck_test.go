package configcheck

import (
	"errors"
	"testing"
	"time"
)

func TestAddressCheck(t *testing.T) {
	for _, c := range []struct{ listen, advertise, field, got string }{
		{"10.0.0.1:7078", "", "", ""},
		{"0.0.0.0:7078", "10.0.0.1:7078", "", ""},
		{":7078", "a.example:7078", "", ""},
		{"10.0.0.1", "", "Listen", "10.0.0.1"},
		{"10.0.0.1:7078", "10.0.0.1", "Advertise", "10.0.0.1"},
		{"0.0.0.0:7078", "", "Advertise", ""},
		{"10.0.0.1:7078", "0.0.0.0:7078", "Advertise", "0.0.0.0:7078"},
		{"[::]:7078", "", "Advertise", ""},
		{":7078", "", "Advertise", ""},
	} {
		err := Address{"Listen", c.listen, "Advertise", c.advertise}.Check()
		wrong, _ := errors.AsType[*Error](err)
		if (c.field == "" && err != nil) || (c.field != "" && (wrong == nil || wrong.Field != c.field || wrong.Got != c.got)) {
			t.Errorf("listen %q, advertise %q: got %v, want an error for %q with value %q", c.listen, c.advertise, err, c.field, c.got)
		}
	}
}

func TestCheckDuration(t *testing.T) {
	if err := CheckDuration("x", 10*time.Millisecond); err != nil {
		t.Error(err)
	}
	if err := CheckDuration("x", 10*time.Millisecond-1); err == nil {
		t.Error("a duration of less than 10ms is valid")
	}
}
