// Command sbom writes a software bill of materials (SBOM) for a Go program, in the format SPDX 2.3.
// It contains the modules that `go version -m` lists.
//
//	go run ./scripts/tools/sbom -time 1767225600 bin/limpet > limpet.spdx.json
package main

import (
	"debug/buildinfo"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"strings"
	"time"
)

func main() {
	seconds := flag.Int64("time", 0, "build time of the program in `seconds` since 1970; the same time gives the same output")
	flag.Parse()
	if err := run(os.Stdout, flag.Arg(0), time.Unix(*seconds, 0)); err != nil {
		fmt.Fprintln(os.Stderr, "sbom:", err)
		os.Exit(1) //nolint:forbidigo // this is main
	}
}

func run(to io.Writer, file string, made time.Time) error {
	info, err := buildinfo.ReadFile(file)
	if err != nil {
		return fmt.Errorf("read the build information of %q: %w", file, err)
	}
	e := json.NewEncoder(to)
	e.SetIndent("", "  ")
	if err := e.Encode(newDocument(filepath.Base(file), info, made)); err != nil {
		return fmt.Errorf("write the list: %w", err)
	}
	return nil
}

type document struct {
	Version       string         `json:"spdxVersion"`
	License       string         `json:"dataLicense"`
	ID            string         `json:"SPDXID"`
	Name          string         `json:"name"`
	Namespace     string         `json:"documentNamespace"`
	Creation      creation       `json:"creationInfo"`
	Packages      []component    `json:"packages"`
	Relationships []relationship `json:"relationships"`
}

type creation struct {
	Created  string   `json:"created"`
	Creators []string `json:"creators"`
}

type component struct {
	ID       string      `json:"SPDXID"`
	Name     string      `json:"name"`
	Version  string      `json:"versionInfo"`
	Location string      `json:"downloadLocation"`
	Comment  string      `json:"comment,omitempty"`
	Refs     []reference `json:"externalRefs"`
}

type reference struct {
	Category string `json:"referenceCategory"`
	Type     string `json:"referenceType"`
	Locator  string `json:"referenceLocator"`
}

type relationship struct {
	From string `json:"spdxElementId"`
	Type string `json:"relationshipType"`
	To   string `json:"relatedSpdxElement"`
}

// newDocument returns a document with the program, the standard library and all modules.
func newDocument(name string, info *debug.BuildInfo, made time.Time) document {
	revision, platform := info.Main.Version, map[string]string{}
	for _, s := range info.Settings {
		if platform[s.Key] = s.Value; s.Key == "vcs.revision" {
			revision = s.Value
		}
	}
	name = fmt.Sprintf("%s-%s-%s", name, platform["GOOS"], platform["GOARCH"])
	out := document{
		Version: "SPDX-2.3", License: "CC0-1.0", ID: "SPDXRef-DOCUMENT", Name: name,
		Namespace: "https://" + info.Main.Path + "/spdx/" + name + "-" + revision,
		Creation:  creation{made.UTC().Format(time.RFC3339), []string{"Tool: limpet-sbom"}},
	}
	modules := append([]*debug.Module{
		{Path: info.Main.Path, Version: revision}, {Path: "stdlib", Version: strings.TrimPrefix(info.GoVersion, "go")},
	}, info.Deps...)
	for i, m := range modules {
		for m.Replace != nil {
			m = m.Replace
		}
		c := component{
			ID: fmt.Sprintf("SPDXRef-%d", i), Name: m.Path, Version: m.Version, Location: "NOASSERTION",
			Refs: []reference{{"PACKAGE-MANAGER", "purl", "pkg:golang/" + m.Path + "@" + m.Version}},
		}
		if m.Sum != "" {
			c.Comment = "sum " + m.Sum
		}
		out.Packages = append(out.Packages, c)
		link := relationship{"SPDXRef-0", "DEPENDS_ON", c.ID}
		if i == 0 {
			link = relationship{out.ID, "DESCRIBES", c.ID}
		}
		out.Relationships = append(out.Relationships, link)
	}
	return out
}
