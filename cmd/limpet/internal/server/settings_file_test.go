package server

import (
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/internal/testtools/badinput"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A node must not ignore a part of the settings file.
func TestSettingsFileFormats(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	right := func(name string, lease time.Duration, join string) func(*Settings) bool {
		return func(s *Settings) bool {
			return s.Name == name && s.LeaseTTL == lease && strings.Join(s.Join, " ") == join
		}
	}
	for _, c := range []struct {
		name, file string
		want       func(*Settings) bool
		fault      string
	}{
		{"aliases", "advertise-grpc: &here a:1\njoin: [*here, b:2]\nname: n\n", right("n", 15*time.Second, "a:1 b:2"), ""},
		{"quotes, blocks and comments", "---\n# mine\n\"name\": 'n' # yes\njoin: >-\n  a:1\nlease_ttl: !!str 20s\n...\n", right("n", 20*time.Second, "a:1"), ""},
		{"as JSON", `{"name": "n", "lease-ttl": "20s", "join": ["a:1"]}`, right("n", 20*time.Second, "a:1"), ""},
		{"ends of lines as in Windows", "name: n\r\nlease-ttl: 20s\r\n", right("n", 20*time.Second, ""), ""},
		{"a number as a name", "name: 010\n", right("010", 15*time.Second, ""), ""},
		{"a value left out", "name: n\nlease-ttl:\njoin: ~\n", right("n", 15*time.Second, ""), ""},
		{"numbers of all forms", "name: n\nmax-message: 0x100000\nmemory-runs: 1_000\n", func(s *Settings) bool { return s.MaxMessage == 1<<20 && s.MemoryRuns == 1000 }, ""},
		{"units", "name: n\nlease-ttl: 1d\nmax-live-bytes: 4GiB\n", func(s *Settings) bool { return s.LeaseTTL == 24*time.Hour && s.MaxLiveBytes == 4<<30 }, ""},
		{"two cluster keys", "cluster-key: |\n  a\n  b\n", func(s *Settings) bool { return s.ClusterKey == "a\nb" }, ""},
		{"quotes in a list", "name: n\njoin: '\"a:1\",b:2'\n", right("n", 15*time.Second, "a:1 b:2"), ""},
		{"an empty last document", "name: n\n---\n", right("n", 15*time.Second, ""), ""},
		{"an empty file", "", func(s *Settings) bool { return s.LeaseTTL == 15*time.Second }, ""},
		{"comments alone", "# nothing\n", func(s *Settings) bool { return s.LeaseTTL == 15*time.Second }, ""},
		{"null alone", "null\n", func(s *Settings) bool { return s.LeaseTTL == 15*time.Second }, ""},

		{"a setting twice", "name: a\nlease-ttl: 3s\nname: b\n", nil, "limpet.yaml:3:"},
		{"a setting with a hyphen and an underscore", "lease-ttl: 3s\nlease_ttl: 4s\n", nil, "limpet.yaml:2:"},
		{"a second document", "name: a\n---\nname: b\n", nil, "limpet.yaml:2:"},
		{"something else after the first document", "name: a\n---\nb: *nothing\n", nil, "limpet.yaml"},
		{"a list for one value", "broadcast-address: ['ipv4:a:1', 'b:1']\n", nil, "limpet.yaml:1:"},
		{"settings below a setting", "server-url:\n  name: x\n", nil, "limpet.yaml:1:"},
		{"a list in a list", "join: [[a:1]]\n", nil, "limpet.yaml:1:"},
		{"lines for a list", "join: |\n  a:1\n  b:2\n", nil, "limpet.yaml:1:"},
		{"a key as in Go", "name: a\nleaseTTL: 3s\n", nil, "limpet.yaml:2:"},
		{"a merge", "name: a\n<<: {lease-ttl: 3s}\n", nil, "limpet.yaml:2:"},
		{"a length of time without a unit", "lease-ttl: 15\n", nil, `limpet.yaml:1: setting lease-ttl is "15"`},
		{"a size with an unknown unit", "max-live-bytes: 4GiBs\n", nil, `limpet.yaml:1: setting max-live-bytes is "4GiBs"`},
		{"a size that does not fit", "memory-runs: 99999999999\n", nil, `limpet.yaml:1: setting memory-runs is "99999999999"`},
		{"a word for yes", "dev: yes\n", nil, `limpet.yaml:1: setting dev is "yes"`},
		{"one text", "hello\n", nil, "limpet.yaml:1:"},
		{"a tab", "name: a\n\tlease-ttl: 3s\n", nil, `limpet.yaml: yaml: `},
		{"Latin-1", "name: a\nserver-url: J\xfcrg\n", nil, "limpet.yaml:2:"},
		{"a non-breaking space, as in web pages", "lease-ttl: 3s\nname:\u00a0a\n", nil, "limpet.yaml:2:"},
		{"Markdown", "```yaml\nname: a\n```\n", nil, "limpet.yaml:1:"},
		{"a control character", "name: a\nserver-url: \"\x1b[2J\"\n", nil, "limpet.yaml:2:"},
		{"an alias of nothing", "name: *a\n", nil, `unknown anchor`},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := loadSettings(t, nil, c.file, nil)
			if err != nil {
				checkWording(c.name, err.Error())
			}
			if c.fault == "" && (err != nil || !c.want(s)) {
				t.Errorf("got the error %v and the settings %+v", err, s)
			}
			if c.fault != "" && (err == nil || !strings.Contains(err.Error(), c.fault)) {
				t.Errorf("got the error %v, want %q", err, c.fault)
			}
		})
	}
}

// settingsErrorPosition matches the path and the line at the start of an error about the settings file. Errors of the YAML
// library contain the line later in their text.
var settingsErrorPosition = regexp.MustCompile(`limpet\.yaml(:[0-9]+: |: yaml: )`)

// A bad value must either be accepted, or rejected with an error that names the line. Settings of the same type share
// their parser, so this test tries the first setting of each type, and the next test all others.
func TestSettingsFileWithBadInput(t *testing.T) {
	loadBadSettings(t, func(isFirstOfType bool) bool { return isFirstOfType })
}

func TestSettingsFileWithBadInput_Release(t *testing.T) {
	loadBadSettings(t, func(isFirstOfType bool) bool { return !isFirstOfType })
}

func loadBadSettings(t *testing.T, isSelected func(isFirstOfType bool) bool) {
	t.Helper()
	testkit.SkipSlow(t)
	flags, seenTypes := pflag.NewFlagSet("", pflag.ContinueOnError), map[string]bool{}
	DefaultSettings().Bind(flags)
	values := append(badinput.Texts(), badinput.JSON()...)
	flags.VisitAll(func(f *pflag.Flag) {
		isFirstOfType := !seenTypes[f.Value.Type()]
		seenTypes[f.Value.Type()] = true
		if !isSelected(isFirstOfType) {
			return
		}
		for _, v := range values {
			if _, err := loadSettings(t, nil, f.Name+": "+v.Value+"\n", nil); err != nil && !settingsErrorPosition.MatchString(err.Error()) {
				t.Errorf("%s is %s: %v", f.Name, v.Name, err)
			}
		}
	})
}

func FuzzSettings(f *testing.F) {
	for _, v := range badinput.Texts() {
		f.Add("lease-ttl: " + v.Value + "\n")
	}
	f.Add("name: &a x\njoin: [*a, *a]\n---\n<<: {dev: true}\n")
	f.Fuzz(func(t *testing.T, text string) {
		if _, err := loadSettings(t, nil, text, nil); err != nil && !settingsErrorPosition.MatchString(err.Error()) && !strings.Contains(err.Error(), filepath.Base("limpet.yaml")) {
			t.Errorf("%q: %v", text, err)
		}
	})
}
