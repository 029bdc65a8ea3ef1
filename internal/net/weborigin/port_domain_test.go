package weborigin_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/net/weborigin"
)

func TestPortDomainMustBeAName(t *testing.T) {
	longest := strings.Repeat("a.", 109) + "aa"
	for _, name := range []string{"localhost", "Example-Ports.com", longest} {
		if domain, err := weborigin.ParsePortDomain(name); err != nil || string(domain) != strings.ToLower(name) {
			t.Errorf("%q: got %q and the error %v", name, domain, err)
		}
	}
	for _, name := range []string{"", "*.a.example", ".a.example", "a.example.", "https://a.example", "a.example:443", "127.0.0.1", "-a.example", "é.example", longest + "a"} {
		if _, err := weborigin.ParsePortDomain(name); err == nil {
			t.Errorf("%q is accepted", name)
		}
	}
}

func TestPortDomainFindsItsHostsInEachSpelling(t *testing.T) {
	const domain = weborigin.PortDomain("ports.example")
	for address, want := range map[string]string{
		"a.ports.example": "a", "A.Ports.Example.:443": "a", "https://a.b.ports.example:8443": "a.b",
		"ports.example": "", "aports.example": "", "a.ports.example.org": "", "[::1]:80": "", "null": "",
	} {
		if label, isUnder := domain.Label(address); label != want || isUnder != (want != "") {
			t.Errorf("%q: got %q and %t, want %q", address, label, isUnder, want)
		}
	}
	if weborigin.PortDomain("").Contains("a..") {
		t.Error("the zero value has a host")
	}
}

func TestPortLabelsDifferAndNeverChange(t *testing.T) {
	labels := []string{
		weborigin.PortLabel("t", "c", "k", "web"), weborigin.PortLabel("u", "c", "k", "web"), weborigin.PortLabel("t", "d", "k", "web"),
		weborigin.PortLabel("t", "c", "K", "web"), weborigin.PortLabel("t", "c", "k", "api"), weborigin.PortLabel("t", "c", "kw", "eb"),
	}
	if labels[0] != "zced6luieics26t36he4khtcoqcatarm" || len(slices.Compact(slices.Sorted(slices.Values(labels)))) != len(labels) {
		t.Errorf("got the labels %q", labels)
	}
}

func TestPolicySourcesOmitWhatAPolicyCannotName(t *testing.T) {
	var l weborigin.List
	for _, origin := range []string{"HTTPS://a.example/", "http://[::1]:*", "https://*.b.example:*", "http://a_b"} {
		if err := l.Add(origin); err != nil {
			t.Fatal(err)
		}
	}
	if got, want := l.PolicySources(), []string{"https://a.example", "https://*.b.example:*"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
