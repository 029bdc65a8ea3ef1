package main

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"
)

func TestListContainsModulesOfAProgram(t *testing.T) {
	var out, again bytes.Buffer
	for _, to := range []*bytes.Buffer{&out, &again} {
		if err := run(to, os.Args[0], time.Unix(1767225600, 0)); err != nil {
			t.Fatal(err)
		}
	}
	var got document
	if err := json.Unmarshal(out.Bytes(), &got); err != nil {
		t.Fatal(err)
	}
	if out.String() != again.String() || got.Creation.Created != "2026-01-01T00:00:00Z" || len(got.Packages) < 2 || len(got.Relationships) != len(got.Packages) {
		t.Errorf("got document %s", out.String())
	}
	for _, p := range got.Packages {
		if p.Name == "" || !strings.HasPrefix(p.Refs[0].Locator, "pkg:golang/"+p.Name+"@") {
			t.Errorf("got package %+v", p)
		}
	}
	if err := run(&out, "main.go", time.Time{}); err == nil {
		t.Error("run accepted a file that is not a program")
	}
}
