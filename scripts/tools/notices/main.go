// Command notices writes the licences of all code in the program limpet that others have written: the Go standard
// library, the Go modules, and the libraries of the dashboard. Most of these licences require that copies of the program
// include them. Run it in the top directory of the repository:
//
//	go run ./scripts/tools/notices -platform linux/amd64 -o THIRD-PARTY-NOTICES
package main

import (
	"bytes"
	"context"
	"flag"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
)

const introduction = `The program limpet contains the following software, under the licences below.

The Go modules are not modified. "go mod download MODULE@VERSION" fetches the
source code of each, also of those under the Mozilla Public License.
`

func main() {
	platform := flag.String("platform", runtime.GOOS+"/"+runtime.GOARCH, "`OS/ARCH` of the program")
	to := flag.String("o", "THIRD-PARTY-NOTICES", "output `file`")
	flag.Parse()
	text, err := collectNotices(context.Background(), ".", *platform)
	if err == nil {
		err = os.WriteFile(*to, text, 0o644) //nolint:gosec // anybody may read licences
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "notices:", err)
		os.Exit(1) //nolint:forbidigo // this is main
	}
}

// collectNotices returns the notices for the program of a platform. root is the top directory of the repository. It
// returns an error if a module has no licence file.
func collectNotices(ctx context.Context, root, platform string) ([]byte, error) {
	modules, err := listModules(ctx, root, platform)
	if err != nil {
		return nil, err
	}
	out := bytes.NewBufferString(introduction)
	for _, name := range slices.Sorted(maps.Keys(modules)) {
		files, err := modules[name].licenceFiles()
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		for _, file := range files {
			if err := appendFile(out, name+": "+file, filepath.Join(modules[name].dir, file)); err != nil {
				return nil, err
			}
		}
	}
	if err := appendFile(out, "Libraries of the dashboard", filepath.Join(root, "web/dist/licenses.txt")); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

func appendFile(out *bytes.Buffer, title, file string) error {
	text, err := os.ReadFile(file)
	if err != nil {
		return fmt.Errorf("%s: %w", title, err)
	}
	rule := strings.Repeat("=", 79)
	fmt.Fprintf(out, "\n%s\n%s\n%s\n\n%s\n", rule, title, rule, bytes.Trim(text, "\r\n"))
	return nil
}

// module is a Go module of the program.
type module struct {
	dir      string
	packages []string // directories of the packages that the program uses
}

// listModules returns the modules of the program by MODULE@VERSION, except for Limpet itself.
func listModules(ctx context.Context, root, platform string) (map[string]module, error) {
	system, processor, ok := strings.Cut(platform, "/")
	if !ok {
		return nil, fmt.Errorf("-platform %q: must be OS/ARCH, such as linux/amd64", platform)
	}
	const format = "{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}}\t{{.Dir}}\t{{$.Dir}}{{end}}{{end}}"
	list := exec.CommandContext(ctx, "go", "list", "-deps", "-buildvcs=false", "-tags=grpcnotrace", "-f", format, "./cmd/limpet")
	list.Dir, list.Stderr = root, os.Stderr
	list.Env = append(os.Environ(), "GOOS="+system, "GOARCH="+processor, "CGO_ENABLED=0")
	lines, err := list.Output()
	if err != nil {
		return nil, fmt.Errorf("list the packages of the program: %w", err)
	}
	modules := map[string]module{}
	for line := range strings.Lines(string(lines)) {
		fields := strings.Split(strings.TrimSpace(line), "\t")
		name, dir, pkg := fields[0], fields[1], fields[2]
		modules[name] = module{dir, append(modules[name].packages, pkg)}
		// Debian and others install Go without its licence file. The Go project uses the same text for this module.
		if strings.HasPrefix(name, "golang.org/x/sys@") {
			modules["Go standard library"] = module{dir: dir}
		}
	}
	return modules, nil
}

var licenceFileName = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|patents)(-[\w.-]+|\.(txt|md|mit|bsd))?$`)

// licenceFiles returns the names of the module's licence files, relative to its directory. A package can have its own
// licence, so it looks in the directories of all used packages, and above them.
func (m module) licenceFiles() ([]string, error) {
	dirs := map[string]bool{m.dir: true}
	for _, dir := range m.packages {
		for ; len(dir) > len(m.dir); dir = filepath.Dir(dir) {
			dirs[dir] = true
		}
	}
	var files []string
	for _, dir := range slices.Sorted(maps.Keys(dirs)) {
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, err
		}
		for _, e := range entries {
			if !e.IsDir() && licenceFileName.MatchString(e.Name()) {
				files = append(files, filepath.ToSlash(filepath.Join(dir, e.Name())[len(m.dir)+1:]))
			}
		}
	}
	if len(files) == 0 {
		return nil, fmt.Errorf("%s has no licence file", m.dir)
	}
	return files, nil
}
