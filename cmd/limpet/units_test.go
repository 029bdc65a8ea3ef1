package main

import (
	"testing"

	"github.com/spf13/pflag"
)

func TestFlagsAndSettingsHaveUnits(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"history-age", "7d", "168h0m0s"},
		{"history-age", "2w", "336h0m0s"},
		{"history-age", "1d12h", "36h0m0s"},
		{"history-age", "90m", "1h30m0s"},
		{"history-bytes", "2GiB", "2147483648"},
		{"history-bytes", "2 GB", "2000000000"},
		{"history-bytes", "1024", "1024"},
		{"max-message", "8MiB", "8388608"},
		{"memory-limit", "512MiB", "536870912"},
		{"max-live-bytes", "1.5GiB", "1610612736"},
		{"history-age", "7", ""},
		{"history-age", "7 days", ""},
		{"history-bytes", "2G", ""},
		{"memory-runs", "5KiB", ""},
	} {
		f := pflag.NewFlagSet("", pflag.ContinueOnError)
		defaultSettings().bind(f)
		err := f.Set(c.name, c.text)
		if (err == nil) != (c.want != "") || err == nil && f.Lookup(c.name).Value.String() != c.want {
			t.Errorf("%s %q: %v, %s, want %q", c.name, c.text, err, f.Lookup(c.name).Value, c.want)
		}
	}
	for _, args := range [][]string{{"run", "list", "--since=7d"}, {"token", "create", "--ttl=30d"}, {"worker", "drain", "--deadline=1d"}} {
		cmd, rest, err := newRoot(stdio{}).Find(args)
		if err != nil {
			t.Fatal(err)
		}
		if err := cmd.ParseFlags(rest); err != nil {
			t.Errorf("%q: %v", args, err)
		}
	}
}
