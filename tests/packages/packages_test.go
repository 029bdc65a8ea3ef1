package packages

import (
	"archive/tar"
	"archive/zip"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	root = "../.."
	// stubProgram is a shell script that the packages contain instead of the limpet program.
	stubProgram = "#!/bin/sh\necho \"$0: $*\"\nexit 3\n"
)

// packagedFile is a file in a package or an archive.
type packagedFile struct {
	mode os.FileMode
	text string
}

type packagedFiles map[string]packagedFile

// builtPackages is the directory with the packages for all platforms, and their version.
type builtPackages struct {
	dir, version string
}

// buildPackages runs scripts/packages with the arguments.
func buildPackages(t *testing.T, args ...string) builtPackages {
	t.Helper()
	for _, tool := range []string{"nfpm", "hatchling"} {
		if found, _ := filepath.Glob(filepath.Join(root, ".tools", tool+"@*")); found == nil {
			t.Skipf("%s is not installed; `make release-test` installs it", tool)
		}
	}
	limpet, err := testkit.BuildProgram(t.Context(), t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	stub := filepath.Join(t.TempDir(), "stub")
	if err := os.WriteFile(stub, []byte(stubProgram), 0o755); err != nil {
		t.Fatal(err)
	}
	b := builtPackages{dir: filepath.Join(t.TempDir(), "dist")}
	cmd := exec.CommandContext(t.Context(), filepath.Join(root, "scripts/packages"), args...)
	cmd.Env = append(os.Environ(), "LIMPET_BIN="+limpet, "PROGRAM="+stub, "DIST="+b.dir)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("scripts/packages: %v\n%s", err, out)
	}
	out, err := exec.CommandContext(t.Context(), limpet, "version", "-o", "json").Output()
	if err != nil {
		t.Fatal(err)
	}
	var version struct{ Version string }
	decodeJSON(t, out, &version)
	b.version = version.Version
	return b
}

// read returns the content of the only file whose name matches a pattern. VERSION in the pattern stands for any
// version.
func (b builtPackages) read(t *testing.T, pattern string) []byte {
	t.Helper()
	found, err := filepath.Glob(filepath.Join(b.dir, strings.ReplaceAll(pattern, "VERSION", "[0-9]*")))
	if err != nil || len(found) != 1 {
		t.Fatalf("%s: %v, %v, want one file", pattern, found, err)
	}
	raw, err := os.ReadFile(found[0])
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func decodeJSON(t *testing.T, raw []byte, into any) {
	t.Helper()
	if err := json.Unmarshal(raw, into); err != nil {
		t.Fatalf("%v: %s", err, raw)
	}
}

// untar returns the files in a .tar.gz archive by name.
func untar(t *testing.T, raw []byte) packagedFiles {
	t.Helper()
	plain, err := gzip.NewReader(bytes.NewReader(raw))
	if err != nil {
		t.Fatal(err)
	}
	out := packagedFiles{}
	for archive := tar.NewReader(plain); ; {
		head, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return out
		}
		text, readErr := io.ReadAll(archive)
		if err := errors.Join(err, readErr); err != nil {
			t.Fatal(err)
		}
		out[strings.Trim(strings.TrimPrefix(head.Name, "./"), "/")] = packagedFile{head.FileInfo().Mode(), string(text)}
	}
}

func unzip(t *testing.T, raw []byte) packagedFiles {
	t.Helper()
	archive, err := zip.NewReader(bytes.NewReader(raw), int64(len(raw)))
	if err != nil {
		t.Fatal(err)
	}
	out := packagedFiles{}
	for _, f := range archive.File {
		r, err := f.Open()
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		out[f.Name] = packagedFile{f.Mode(), string(text)}
	}
	return out
}

func TestPackages(t *testing.T) {
	b := buildPackages(t)

	t.Run("archives", func(t *testing.T) {
		for pattern, want := range map[string]string{
			"limpet-VERSION-linux-amd64.tar.gz":  "limpet LICENSE README.md man/limpet-run-list.1 systemd/limpet.service",
			"limpet-VERSION-linux-arm64.tar.gz":  "limpet LICENSE README.md man/limpet-run-list.1 systemd/limpet.service",
			"limpet-VERSION-darwin-amd64.tar.gz": "limpet LICENSE README.md man/limpet-run-list.1",
			"limpet-VERSION-darwin-arm64.tar.gz": "limpet LICENSE README.md man/limpet-run-list.1",
			"limpet-VERSION-windows-amd64.zip":   "limpet.exe LICENSE README.md",
			"limpet-chart-VERSION.tgz":           "Chart.yaml values.yaml LICENSE",
		} {
			raw := b.read(t, pattern)
			read := untar
			if strings.HasSuffix(pattern, ".zip") {
				read = unzip
			}
			content := packagedFiles{}
			for name, f := range read(t, raw) {
				_, name, _ = strings.Cut(name, "/") // testOtherTools checks the top directory
				content[name] = f
			}
			for name := range strings.FieldsSeq(want) {
				if _, ok := content[name]; !ok {
					t.Errorf("%s lacks %s", pattern, name)
				}
			}
			if f := content["limpet"]; strings.HasPrefix(want, "limpet ") && (f.mode.Perm() != 0o755 || f.text != stubProgram) {
				t.Errorf("%s: limpet has mode %s and the content %q", pattern, f.mode, f.text)
			}
			if chart, ok := content["Chart.yaml"]; ok && !strings.Contains(chart.text, "\nversion: "+b.version+"\n") {
				t.Errorf("the chart lacks the version %s: %s", b.version, chart.text)
			}
		}
	})

	t.Run("checksums", func(t *testing.T) {
		all, err := os.ReadDir(b.dir)
		if err != nil {
			t.Fatal(err)
		}
		sums := string(b.read(t, "SHA256SUMS"))
		for _, f := range all {
			if f.IsDir() || f.Name() == "SHA256SUMS" {
				continue
			}
			sum := sha256.Sum256(b.read(t, strings.ReplaceAll(f.Name(), "[", "?")))
			if line := hex.EncodeToString(sum[:]) + "  " + f.Name() + "\n"; !strings.Contains(sums, line) {
				t.Errorf("SHA256SUMS lacks %s", line)
			}
		}
	})

	t.Run("wheels", func(t *testing.T) {
		for platform, tag := range map[string]string{
			"manylinux2014_x86_64.manylinux_2_17_x86_64.musllinux_1_1_x86_64":    "py3-none-musllinux_1_1_x86_64",
			"manylinux2014_aarch64.manylinux_2_17_aarch64.musllinux_1_1_aarch64": "py3-none-manylinux_2_17_aarch64",
			"macosx_12_0_x86_64": "py3-none-macosx_12_0_x86_64",
			"macosx_12_0_arm64":  "py3-none-macosx_12_0_arm64",
			"win_amd64":          "py3-none-win_amd64",
		} {
			script := "limpet"
			if platform == "win_amd64" {
				script += ".exe"
			}
			var metadata, wheel string
			var limpet packagedFile
			for name, f := range unzip(t, b.read(t, "python/limpet-VERSION-py3-none-"+platform+".whl")) {
				switch {
				case strings.HasSuffix(name, ".dist-info/METADATA"):
					metadata = f.text
				case strings.HasSuffix(name, ".dist-info/WHEEL"):
					wheel = f.text
				case strings.HasSuffix(name, ".data/scripts/"+script):
					limpet = f
				}
			}
			// Python writes the version 0.1.0-dev+4a778e28abcd as 0.1.0.dev0+4a778e28abcd.
			version := strings.Replace(b.version, "-dev", ".dev0", 1)
			if !strings.Contains(metadata, "\nName: limpet\nVersion: "+version+"\n") || !strings.Contains(metadata, "limpet dev --demo") {
				t.Errorf("%s: the metadata is %.200s, want version %s and the README", platform, metadata, version)
			}
			if !strings.Contains(wheel, "Root-Is-Purelib: false\n") || !strings.Contains(wheel, "Tag: "+tag+"\n") {
				t.Errorf("%s: the wheel has %s", platform, wheel)
			}
			if limpet.mode.Perm()&0o111 != 0o111 || limpet.text != stubProgram {
				t.Errorf("%s: limpet has mode %s and the content %q", platform, limpet.mode, limpet.text)
			}
		}
	})

	t.Run("other tools", func(t *testing.T) { testOtherTools(t, b) })
	t.Run("pip", func(t *testing.T) { testPip(t, b) })
	t.Run("npm", func(t *testing.T) { testNPM(t, b) })
	t.Run("npm install", func(t *testing.T) { testNPMInstallation(t, b) })
	t.Run("deb", func(t *testing.T) { testDeb(t, b) })
	t.Run("rpm", func(t *testing.T) { testRPM(t, b) })
	t.Run("image", func(t *testing.T) { testImage(t, b) })
}

type npmManifest struct {
	Name, Version string
	OS, CPU       []string
	Optional      map[string]string
}

func testNPM(t *testing.T, b builtPackages) {
	t.Helper()
	manifest := func(pattern string) (m npmManifest) {
		t.Helper()
		content := untar(t, b.read(t, pattern))
		raw := strings.Replace(content["package/package.json"].text, "optionalDependencies", "optional", 1)
		decodeJSON(t, []byte(raw), &m)
		return m
	}
	main := manifest("npm/limpet-VERSION.tgz")
	for _, c := range []struct{ os, cpu string }{{"linux", "x64"}, {"linux", "arm64"}, {"darwin", "x64"}, {"darwin", "arm64"}, {"win32", "x64"}} {
		name := c.os + "-" + c.cpu
		m := manifest("npm/limpet-dev-" + name + "-VERSION.tgz")
		if !slices.Equal(m.OS, []string{c.os}) || !slices.Equal(m.CPU, []string{c.cpu}) || main.Optional["@limpet-dev/"+name] != m.Version || m.Version != main.Version {
			t.Errorf("%s: %+v, and limpet has %+v", name, m, main)
		}
	}
	if len(main.Optional) != 5 || !strings.HasPrefix(b.version, main.Version) {
		t.Errorf("limpet has %+v, want five dependencies and the version %s", main, b.version)
	}
}

func testDeb(t *testing.T, b builtPackages) {
	t.Helper()
	dpkg, err := exec.LookPath("dpkg-deb")
	if err != nil {
		t.Skip("dpkg-deb is not installed")
	}
	for _, processor := range []string{"amd64", "arm64"} {
		path := filepath.Join(t.TempDir(), "limpet.deb")
		dir := t.TempDir()
		if err := os.WriteFile(path, b.read(t, "limpet_VERSION_"+processor+".deb"), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.CommandContext(t.Context(), dpkg, "--raw-extract", path, dir).CombinedOutput()
		if err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for name, want := range map[string]string{
			"DEBIAN/control":                               "Architecture: " + processor + "\n",
			"DEBIAN/postinst":                              "systemd-sysusers",
			"usr/bin/limpet":                               stubProgram,
			"usr/lib/systemd/system/limpet.service":        "ExecStart=/usr/bin/limpet server",
			"usr/lib/systemd/system/limpet-agent@.service": "ExecStart=/usr/bin/limpet agent",
			"usr/lib/sysusers.d/limpet.conf":               "u limpet ",
			"usr/share/doc/limpet/copyright":               "MIT License",
		} {
			if text, err := os.ReadFile(filepath.Join(dir, name)); err != nil || !strings.Contains(string(text), want) {
				t.Errorf("%s: %s has %q, %v, want %q", processor, name, text, err, want)
			}
		}
	}
}

func testRPM(t *testing.T, b builtPackages) {
	t.Helper()
	rpm, err := exec.LookPath("rpm")
	if err != nil {
		t.Skip("rpm is not installed")
	}
	for _, processor := range []string{"x86_64", "aarch64"} {
		path := filepath.Join(t.TempDir(), "limpet.rpm")
		if err := os.WriteFile(path, b.read(t, "limpet-VERSION."+processor+".rpm"), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.CommandContext(t.Context(), rpm, "-qp", "--nosignature", "--queryformat", "%{NAME} %{ARCH} %{LICENSE}\n[%{FILENAMES}\n]", path).Output()
		if err != nil {
			t.Fatal(err)
		}
		lines := strings.Split(string(out), "\n")
		for _, want := range []string{"limpet " + processor + " MIT", "/usr/bin/limpet", "/usr/lib/systemd/system/limpet.service", "/etc/limpet"} {
			if !slices.Contains(lines, want) {
				t.Errorf("%s: %q is missing in %s", processor, want, out)
			}
		}
	}
}

// descriptor is a reference to a file of the container image, or to another manifest.
type descriptor struct {
	Digest      string
	Platform    struct{ OS, Architecture string }
	Annotations map[string]string
}

func testImage(t *testing.T, b builtPackages) {
	t.Helper()
	blob := func(d descriptor) []byte { return b.read(t, "image/blobs/"+strings.Replace(d.Digest, ":", "/", 1)) }
	var index, platforms struct{ Manifests []descriptor }
	decodeJSON(t, b.read(t, "image/index.json"), &index)
	if len(index.Manifests) != 1 || index.Manifests[0].Annotations["org.opencontainers.image.ref.name"] != strings.Replace(b.version, "+", "-", 1) {
		t.Fatalf("the layout has %+v, want one image with the tag %s", index, b.version)
	}
	decodeJSON(t, blob(index.Manifests[0]), &platforms)
	var found []string
	for _, d := range platforms.Manifests {
		found = append(found, d.Platform.OS+"/"+d.Platform.Architecture)
		var image struct {
			Config descriptor
			Layers []descriptor
		}
		decodeJSON(t, blob(d), &image)
		content := packagedFiles{}
		for _, layer := range image.Layers {
			maps.Copy(content, untar(t, blob(layer)))
		}
		for name, mode := range map[string]os.FileMode{
			"usr/local/bin/limpet": 0o755, "etc/ssl/certs/ca-certificates.crt": 0o644, "tmp": os.ModeDir | os.ModeSticky | 0o777, "var/lib/limpet": os.ModeDir | 0o700,
		} {
			if f, ok := content[name]; !ok || f.mode != mode {
				t.Errorf("%s has mode %s, want %s", name, f.mode, mode)
			}
		}
		if n := strings.Count(content["etc/ssl/certs/ca-certificates.crt"].text, "BEGIN CERTIFICATE"); n < 100 {
			t.Errorf("the image has %d certificate authorities", n)
		}
		compareWithDockerfile(t, blob(image.Config))
	}
	if !slices.Equal(found, []string{"linux/amd64", "linux/arm64"}) {
		t.Errorf("the image is for %v", found)
	}
}

// compareWithDockerfile checks that the container image has the same settings as deploy/Dockerfile.
func compareWithDockerfile(t *testing.T, raw []byte) {
	t.Helper()
	var image struct {
		Config struct {
			User, StopSignal      string
			Entrypoint, Cmd       []string
			ExposedPorts, Volumes map[string]struct{}
		}
	}
	decodeJSON(t, raw, &image)
	c := image.Config
	dockerfile, err := os.ReadFile(filepath.Join(root, "deploy/Dockerfile"))
	if err != nil {
		t.Fatal(err)
	}
	list := func(words []string) string {
		text, _ := json.Marshal(words) // strings always have a JSON form
		return string(text)
	}
	settings := map[string]string{"USER": c.User, "STOPSIGNAL": c.StopSignal, "ENTRYPOINT": list(c.Entrypoint), "CMD": list(c.Cmd)}
	for _, line := range regexp.MustCompile(`(?m)^(USER|STOPSIGNAL|ENTRYPOINT|CMD|EXPOSE|VOLUME) (.*)$`).FindAllStringSubmatch(string(dockerfile), -1) {
		name, value := line[1], line[2]
		switch name {
		case "EXPOSE":
			for port := range strings.FieldsSeq(value) {
				if !strings.Contains(port, "/") {
					port += "/tcp"
				}
				if _, ok := c.ExposedPorts[port]; !ok {
					t.Errorf("the image lacks the port %s", port)
				}
			}
		case "VOLUME":
			if _, ok := c.Volumes[value]; !ok {
				t.Errorf("the image lacks the volume %s", value)
			}
		default:
			if got := strings.ReplaceAll(settings[name], ",", ", "); got != value {
				t.Errorf("%s is %s, want %s", name, got, value)
			}
		}
	}
}
