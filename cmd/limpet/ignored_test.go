package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	replicated "github.com/limpet-dev/limpet/fsm/settings"
)

func TestFlagsWithoutEffect(t *testing.T) {
	for _, c := range []struct {
		args []string
		// warning and refusal contain the name of the flag. Both are empty if all flags have an effect.
		warning, refusal string
	}{
		{args: []string{"run", "trigger", "w", "--input", "{}", "--input", "{}"}},
		{args: []string{"worker", "list", "--label", "a=1", "--label", "b=2"}},
		{args: []string{"server", "--backup-dir", ""}},
		{args: []string{"run", "trigger", "w", "--input", ""}, refusal: "--input"},
		{args: []string{"event", "push", "e", "--payload", " "}, refusal: "--payload"},
		{args: []string{"schedule", "create", "w", "--input", ""}, refusal: "--input"},
		{args: []string{"plan", "run", "w", "--input", ""}, warning: "--input"},
		{args: []string{"run", "trigger", "w", "--metadata", ""}, warning: "--metadata"},
		{args: []string{"check", "--node", "--limit-warning", "30"}, warning: "--limit-warning"},
		{args: []string{"run", "cancel", "--workflow", ""}, refusal: "--workflow"},
		{args: []string{"run", "replay", "--label", "a=1", "--label", "b=2"}, refusal: "--label"},
		{args: []string{"run", "list", "--label", "a=1", "--label", "b=2"}, warning: "--label"},
		{args: []string{"run", "trigger", "w", "--worker", ""}, warning: "--worker"},
		{args: []string{"run", "cancel", "7c1e", "--limit", "3"}, warning: "--limit"},
		{args: []string{"run", "list", "--token", "a", "--token-file", "b"}, warning: "--token-file"},
		{args: []string{"explain", "7c1e", "--code", "SLOTS_FULL"}, warning: "--code"},
		{args: []string{"run", "trigger", "w", "--wait", "--timeout", "5s"}, warning: "--timeout"},
		{args: []string{"recover", "dir", "--addr", "a:1"}, warning: "--addr"},
		{args: []string{"explain", "--kind", "run"}, warning: "--kind"},
		{args: []string{"check", "--node", "--disk-warning", "30"}, warning: "--disk-warning"},
		{args: []string{"dev", "--demo-runs", "3"}, warning: "--demo-runs"},
		{args: []string{"agent", "--no-gossip", "--gossip", "127.0.0.1:1", "--", "true", "--gossip", "x"}, warning: "--gossip"},
		{args: []string{"lab", "run", "--random", "--times", "3"}, warning: "--times"},
		{args: []string{"webhook", "create", "h", "--username", "u"}, warning: "--username"},
		{args: []string{"webhook", "create", "h", "--auth", "API_KEY", "--algorithm", "SHA1"}, warning: "--algorithm"},
	} {
		var stderr strings.Builder
		root, client := newCommandTree(stdio{strings.NewReader(""), &strings.Builder{}, &stderr})
		client.commandLine = c.args
		cmd, rest, err := root.Find(c.args)
		if err == nil {
			err = cmd.ParseFlags(rest)
		}
		if err != nil {
			t.Fatal(c.args, err)
		}
		err = root.PersistentPreRunE(cmd, cmd.Flags().Args())
		if (err != nil) != (c.refusal != "") || err != nil && (exitCodeOf(err) != exitUsage || !strings.HasPrefix(err.Error(), c.refusal+" ")) {
			t.Errorf("%q: got the error %v, want one about %q", c.args, err, c.refusal)
		}
		if got := stderr.String(); !strings.Contains(got, c.warning) || strings.Count(got, "\n") != min(1, len(c.warning)) {
			t.Errorf("%q: got the warnings %q, want one about %q", c.args, got, c.warning)
		}
	}
}

// A node starts with these files, and logs a warning.
func TestValidateFailsForMistakesInTheFile(t *testing.T) {
	for text, want := range map[string]int{
		"log-level: INFO\nlog-format: JSON\n": exitOK,
		"lease-ttl: 20s\n---\n":               exitOK,
		"lease-ttl:\n":                        exitUsage,
		"lease-ttl: ~\n":                      exitUsage,
		"server-url: {a: b}\n":                exitUsage,
		"---\nlease-ttl: 20s\n":               exitUsage,
		"---\n---\nlease-ttl: 20s\n":          exitUsage,
		"name: other\n":                       exitUsage,
	} {
		text = "name: node-7\n" + text
		s, err := loadSettings(t, nil, text, nil)
		if err != nil || (len(s.warnings) > 0) != (want != exitOK) {
			t.Errorf("%q: a node gets the error %v and the warnings %q", text, err, s.warnings)
		}
		file := filepath.Join(t.TempDir(), "limpet.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		code, out, errs := runCLI(t, "config", "validate", "--insecure", "--cluster-key", testClusterKey, "--config", file)
		if code != want || !strings.Contains(out, `name: "node-7" # from `+file+":1\n") || strings.Contains(out, testClusterKey) || strings.Contains(out, "raft-timeout") {
			t.Errorf("%q: got the exit code %d, want %d and the values that were set:\n%s%s", text, code, want, out, errs)
		}
	}
}

func TestUnknownVariablesCauseWarnings(t *testing.T) {
	for variable, want := range map[string]string{
		"LIMPET_LEASE_TTL": "", "LIMPET_TOKEN": "", "LIMPET_TLS_CLIENT_CERT": "", "LIMPET_PORT_7077_TCP": "", "LIMPET_HTTP_SERVICE_HOST": "", "HOME": "",
		"LIMPET_LEASE_TLL": "LIMPET_LEASE_TTL", "limpet_data_dir": "LIMPET_DATA_DIR",
		"LIMPET_CONFIG": "--config", "LIMPET_MAX_WORKERS": "LIMPET_MAX_WORKERS",
	} {
		s := defaultSettings()
		s.checkVariableNames([]string{variable + "=secret"})
		if got := strings.Join(s.warnings, "\n"); !strings.Contains(got, want) || (got == "") != (want == "") || strings.Contains(got, "secret") {
			t.Errorf("%s: got the warnings %q, want %q", variable, got, want)
		}
	}
}

func TestSettingsWithoutEffectCauseWarnings(t *testing.T) {
	s, err := loadSettings(t, []string{"--backup-keep", "3", "--memory-runs", "7", "--max-live-runs", "2000000", "--soft-patience", "0s"}, "", nil)
	if err == nil {
		err = s.checkDependentSettings()
	}
	if err != nil {
		t.Fatal(err)
	}
	got := slices.Concat(s.warnings, s.ignoredInitialValues(new(replicated.Default())))
	if !slices.EqualFunc(got, []string{"--backup-keep ", "--memory-runs "}, strings.HasPrefix) {
		t.Errorf("got the warnings %q, want one for each setting without an effect", got)
	}
}
