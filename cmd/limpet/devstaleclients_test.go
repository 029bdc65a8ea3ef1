package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/host/logs"
)

// Workers of an earlier cluster get no tasks, so `limpet dev` must print a warning.
func TestDevWarnsAboutWorkersOfAnEarlierCluster(t *testing.T) {
	log := filepath.Join(t.TempDir(), "log")
	write := func(text string) {
		f, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := f.WriteString(text); err != nil {
			t.Fatal(err)
		}
		if err := f.Close(); err != nil {
			t.Fatal(err)
		}
	}
	write("[WARN] any text: stale=token from=127.0.0.1:1\n") // this line is from an earlier start of the node, so it must be ignored
	s := newStaleClientFinder([]string{log, log + "-missing"})
	var out strings.Builder
	for _, text := range []string{"[WARN] any text: stale=worker_id", " from=127.0.0.1:2\n", "[WARN] any text: stale=worker_id from=127.0.0.1:3\n"} {
		write(text)
		s.warnAboutNewLines(0, &out)
		s.warnAboutNewLines(1, &out)
	}
	if want := "warning: a worker of an earlier cluster still tries to connect from 127.0.0.1:2; restart its program\n"; out.String() != want {
		t.Errorf("got %q, want %q", out.String(), want)
	}
}

func TestFieldsAreReadFromBothFormatsOfTheLog(t *testing.T) {
	for _, isJSON := range []bool{false, true} {
		var line strings.Builder
		hclog.New(&hclog.LoggerOptions{Output: &line, JSONFormat: isJSON}).Warn("any text", logs.StaleField, logs.StaleToken, "from", "[::1]:2")
		for name, want := range map[string]string{logs.StaleField: logs.StaleToken, "from": "[::1]:2", "other": ""} {
			if got := logField(line.String(), name); got != want {
				t.Errorf("%s in %q: got %q, want %q", name, line.String(), got, want)
			}
		}
	}
}
