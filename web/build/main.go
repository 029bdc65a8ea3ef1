// Command build builds web/dist from web/src. `make web` runs it. With -check it writes nothing, but fails if web/dist
// is out of date. With -tests it bundles the unit tests of the dashboard for Node.js.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/evanw/esbuild/pkg/api"
)

// maxPageSize is the maximum size of the dashboard's scripts and styles in bytes, uncompressed. The dashboard must load
// fast over a slow connection, because people need it most when something is wrong.
const maxPageSize = 300_000

func main() {
	check := flag.Bool("check", false, "fail unless dist is what the source makes")
	tests := flag.String("tests", "", "bundle the tests into this folder")
	dir := flag.String("dir", "web", "folder of the page")
	flag.Parse()
	if err := run(*dir, *tests, *check); err != nil {
		fmt.Fprintln(os.Stderr, "web:", err)
		os.Exit(1)
	}
}

func run(dir, tests string, check bool) error {
	if _, err := os.Stat(filepath.Join(dir, "node_modules")); err != nil {
		return fmt.Errorf("the libraries of the page are not installed (%w): npm ci --prefix %s", err, dir)
	}
	if tests != "" {
		return bundleTests(dir, tests)
	}
	files, err := buildPage(dir)
	if err != nil {
		return err
	}
	if check {
		return checkDist(filepath.Join(dir, "dist"), files)
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := os.WriteFile(filepath.Join(dir, "dist", name), files[name], 0o644); err != nil { //nolint:gosec // anybody may read it
			return err
		}
		fmt.Printf("%-14s %7d bytes\n", name, len(files[name]))
	}
	return nil
}

// buildPage builds the files of dist and returns their contents by name.
func buildPage(dir string) (map[string][]byte, error) {
	result := api.Build(api.BuildOptions{
		AbsWorkingDir:     absolutePath(dir),
		EntryPoints:       []string{"src/app.tsx", "src/app.css"},
		Outdir:            "dist",
		Bundle:            true,
		MinifyWhitespace:  true,
		MinifyIdentifiers: true,
		MinifySyntax:      true,
		Format:            api.FormatESModule,
		Target:            api.ES2022,
		TsconfigRaw:       `{"compilerOptions": {"jsx": "react", "jsxFactory": "createElement", "jsxFragmentFactory": "Fragment"}}`, // replaces tsconfig.json
		Inject:            []string{"src/jsx.ts"},
		Charset:           api.CharsetUTF8,
		LegalComments:     api.LegalCommentsNone, // they are in licenses.txt
		Metafile:          true,
		LogLevel:          api.LogLevelWarning,
	})
	if len(result.Errors) > 0 {
		return nil, errors.New("esbuild failed")
	}
	files := map[string][]byte{}
	size := 0
	for _, f := range result.OutputFiles {
		files[filepath.Base(f.Path)] = f.Contents
		size += len(f.Contents)
	}
	if size > maxPageSize {
		return nil, fmt.Errorf("the page has %d bytes, allowed are %d", size, maxPageSize)
	}
	index, err := os.ReadFile(filepath.Join(dir, "src", "index.html"))
	if err != nil {
		return nil, err
	}
	files["index.html"] = index
	files["licenses.txt"], err = collectLicenses(dir, result.Metafile)
	return files, err
}

// collectLicenses returns the license texts of all libraries that the dashboard contains. The licenses require this.
// metafile is esbuild's list of the files that it has bundled.
func collectLicenses(dir, metafile string) ([]byte, error) {
	var meta struct {
		Inputs map[string]struct{} `json:"inputs"`
	}
	if err := json.Unmarshal([]byte(metafile), &meta); err != nil {
		return nil, err
	}
	libraries := map[string]bool{}
	for input := range meta.Inputs {
		if rest, ok := strings.CutPrefix(input, "node_modules/"); ok {
			parts := strings.Split(rest, "/")
			if strings.HasPrefix(rest, "@") {
				libraries[parts[0]+"/"+parts[1]] = true
			} else {
				libraries[parts[0]] = true
			}
		}
	}
	var out bytes.Buffer
	for _, name := range slices.Sorted(maps.Keys(libraries)) {
		found, err := filepath.Glob(filepath.Join(dir, "node_modules", name, "LICENSE*"))
		if err != nil {
			return nil, fmt.Errorf("license of %s: %w", name, err)
		}
		if len(found) == 0 {
			return nil, fmt.Errorf("node_modules/%s has no file LICENSE", name)
		}
		text, err := os.ReadFile(found[0])
		if err != nil {
			return nil, err
		}
		fmt.Fprintf(&out, "%s\n\n%s\n\n", name, bytes.TrimSpace(text))
	}
	return out.Bytes(), nil
}

// checkDist returns an error that lists the files in which the directory dist differs from files.
func checkDist(dist string, files map[string][]byte) error {
	entries, err := os.ReadDir(dist)
	if err != nil {
		return err
	}
	var outdated []string
	for _, e := range entries {
		if _, ok := files[e.Name()]; !ok {
			outdated = append(outdated, e.Name())
		}
	}
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if have, err := os.ReadFile(filepath.Join(dist, name)); err != nil || !bytes.Equal(have, files[name]) {
			outdated = append(outdated, name)
		}
	}
	if len(outdated) > 0 {
		return fmt.Errorf("%s is not what the source makes (%s): make web", dist, strings.Join(outdated, ", "))
	}
	return nil
}

// bundleTests writes each test into out, as one file that Node.js can run.
func bundleTests(dir, out string) error {
	found, err := filepath.Glob(filepath.Join(dir, "test", "*.test.ts"))
	if err != nil {
		return fmt.Errorf("find the tests in %s: %w", dir, err)
	}
	if len(found) == 0 {
		return fmt.Errorf("%s/test has no tests", dir)
	}
	for i := range found {
		found[i] = absolutePath(found[i])
	}
	result := api.Build(api.BuildOptions{
		EntryPoints: found, Outdir: absolutePath(out), Bundle: true, Write: true,
		Platform: api.PlatformNode, Format: api.FormatESModule, OutExtension: map[string]string{".js": ".mjs"},
		Target: api.ES2022, JSX: api.JSXAutomatic, JSXImportSource: "preact", Sourcemap: api.SourceMapInline,
		LogLevel: api.LogLevelWarning,
	})
	if len(result.Errors) > 0 {
		return errors.New("esbuild failed")
	}
	return nil
}

func absolutePath(path string) string {
	abs, err := filepath.Abs(path)
	if err != nil {
		panic(err) // the working directory was deleted
	}
	return abs
}
