package main

import (
	"strings"
	"testing"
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
		{args: []string{"token", "create", "--tenant", ""}, refusal: "--tenant"},
		{args: []string{"key", "delete", "a/1", "--context", ""}, refusal: "--context"},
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
		{args: []string{"agent", "--state=disk", "--no-gossip", "--gossip", "127.0.0.1:1", "--", "true", "--gossip", "x"}, warning: "--gossip"},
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
		if (err != nil) != (c.refusal != "") || (err != nil && (exitCodeOf(err) != exitUsage || !strings.HasPrefix(err.Error(), c.refusal+" "))) {
			t.Errorf("%q: got the error %v, want one about %q", c.args, err, c.refusal)
		}
		if got := stderr.String(); !strings.Contains(got, c.warning) || strings.Count(got, "\n") != min(1, len(c.warning)) {
			t.Errorf("%q: got the warnings %q, want one about %q", c.args, got, c.warning)
		}
	}
}
