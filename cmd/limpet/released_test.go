package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// The tests in this file compare the program with records of earlier releases. A record lists what a release offered to
// its users, such as its commands and flags. The directory testdata/released contains a directory for each release,
// with a file for each record. The files of a release can leave out lines that a later release has too. Never rewrite them:
// removing a line means that the program breaks for people who use that release.

// readReleased returns the lines of a record, such as commands.txt, for each release that has this record.
func readReleased(t *testing.T, file string) map[string][]string {
	t.Helper()
	found, err := filepath.Glob(filepath.Join("testdata/released", "*", file))
	if err != nil || len(found) == 0 {
		t.Fatalf("no record %s: %v", file, err)
	}
	out := map[string][]string{}
	for _, path := range found {
		raw, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		out[filepath.Base(filepath.Dir(path))] = strings.Split(strings.TrimSpace(string(raw)), "\n")
	}
	return out
}

// sampleValues returns, for each type of flag, values that flags of this type accepted in earlier releases.
func sampleValues() map[string][]string {
	return map[string][]string{
		"bool": {"true", "false", "1", "F"}, "duration": {"0s", "1h2m3.5s", "150ms", "-1s"}, "string": {"", "a b", "ü"},
		"int": {"0", "12", "-3", "0x10"}, "int32": {"0", "12", "-3"}, "int64": {"0", "4294967297", "-3"}, "uint64": {"0", "4294967297"},
		"float64": {"0", "2.5", "1e3"}, "intSlice": {"1", "1,2,3"}, "stringSlice": {"", "a", "a,b"},
		"stringArray": {"", "a", "a,b"}, "age": {"0s", "90s", "168h"},
		"time": {"24h", "7d", "yesterday", "saturday", "2026-12-26", "2026-12-26 14:00"},
	}
}

// Each line of commands.txt is `COMMAND` or `COMMAND --FLAG SHORTHAND TYPE DEFAULT`.
func TestCommandsAndFlagsOfEarlierReleasesAreAccepted(t *testing.T) {
	t.Setenv("TMPDIR", "/tmp") // the default of `limpet lab run --dir` depends on it
	newCommands := func() *cobra.Command {
		root := newRoot(stdio{strings.NewReader(""), &strings.Builder{}, &strings.Builder{}})
		root.InitDefaultHelpCmd()
		root.InitDefaultCompletionCmd()
		return root
	}
	records := readReleased(t, "commands.txt")
	records["this build"] = describeCommands(newCommands()) // so each new type of flag gets its samples before the release
	writeRecord(t, "commands.txt", records["this build"])
	tried := map[string]bool{} // most lines are in all records
	for release, lines := range records {
		lines = slices.DeleteFunc(lines, func(line string) bool { return tried[line] })
		var root *cobra.Command
		for i, line := range lines {
			tried[line] = true
			name, flag, hasFlag := strings.Cut(line, " --")
			if i == 0 || !strings.HasPrefix(lines[i-1], name+" --") { // each command gets new flags, because the test changes them
				root = newCommands()
			}
			cmd, rest, err := root.Find(strings.Fields(name)[1:])
			if err != nil || len(rest) > 0 {
				t.Errorf("%s had the command `%s`, which is gone", release, name)
			} else if hasFlag {
				if flag == `limit "" int32 "1000"` && (name == "limpet run cancel" || name == "limpet run replay") {
					flag = `limit "" int32 "0"` // the new default is intended: the old one omitted runs without a warning
				}
				if err := acceptsFlag(cmd, flag); err != nil {
					t.Errorf("%s had %q: %v", release, line, err)
				}
			}
		}
	}
}

// Each line of variables.txt is `NAME=VALUE`: a variable that commands read, with a value that keeps them from connecting.
// So a command that succeeds has ignored the variable.
func TestVariablesOfCommandsOfEarlierReleasesAreRead(t *testing.T) {
	records := readReleased(t, "variables.txt")
	hideClusters(t)
	t.Setenv("HATCHET_CLIENT_TOKEN", "x")
	t.Setenv("HATCHET_CLIENT_HOST_PORT", (&fakeNode{value: uniqueValue}).start(t))
	runSuccessfully(t, "worker", "list")
	for release, lines := range records {
		for _, line := range lines {
			name, value, _ := strings.Cut(line, "=")
			t.Run(release+"/"+name, func(t *testing.T) {
				t.Setenv(name, value)
				if code, _, _ := runCLI(t, "worker", "list"); code == exitOK {
					t.Errorf("%s read the variable %s, which is ignored", release, name)
				}
			})
		}
	}
}

func acceptsFlag(cmd *cobra.Command, line string) error {
	var name, shorthand, kind, value string
	if _, err := fmt.Sscanf(line, "%s %q %s %q", &name, &shorthand, &kind, &value); err != nil {
		return fmt.Errorf("read the record: %w", err)
	}
	cmd.InitDefaultHelpFlag()
	cmd.InitDefaultVersionFlag()
	f := cmd.Flags().Lookup(name)
	if f == nil {
		f = cmd.InheritedFlags().Lookup(name)
	}
	switch {
	case f == nil:
		return fmt.Errorf("--%s is gone", name)
	case f.Shorthand != shorthand:
		return fmt.Errorf("-%s is -%s now", shorthand, f.Shorthand)
	case kind == "bool" && f.NoOptDefVal != "true":
		return fmt.Errorf("--%s needs a value now", name)
	}
	return checkFlagValues(f, kind, value)
}

// checkFlagValues sets a flag to values that its former type accepted, and last to its former default.
func checkFlagValues(f *pflag.Flag, kind, value string) error {
	samples := sampleValues()[kind]
	if samples == nil {
		return fmt.Errorf("no samples for the type %s", kind)
	}
	now := f.Value.String()
	for _, sample := range samples {
		if err := f.Value.Set(sample); err != nil {
			return fmt.Errorf("--%s does not take %q: %w", f.Name, sample, err)
		}
	}
	if value == "(this host)" {
		return nil
	}
	list, isList := f.Value.(pflag.SliceValue)
	if isList {
		if err := list.Replace(nil); err != nil {
			return err
		}
		value = strings.Trim(value, "[]")
	}
	if isList && value == "" {
		return checkDefault(f, now)
	}
	if err := f.Value.Set(value); err != nil {
		return fmt.Errorf("--%s does not take its former default %q: %w", f.Name, value, err)
	}
	return checkDefault(f, now)
}

func checkDefault(f *pflag.Flag, now string) error {
	if f.Name == "max-live-bytes" && now == "0" {
		return nil // 0 lets the cluster choose a limit by the memory of the smallest node
	}
	if before := f.Value.String(); before != now {
		return fmt.Errorf("the default of --%s was %s and is %s", f.Name, before, now)
	}
	return nil
}

// requireRecordedLines fails the test for each line in the records of earlier releases that the list now lacks. This
// list describes the present program in the format of the records.
func requireRecordedLines(t *testing.T, file string, now []string) {
	t.Helper()
	writeRecord(t, file, slices.Sorted(slices.Values(now)))
	for release, lines := range readReleased(t, file) {
		for _, line := range lines {
			if !slices.Contains(now, line) {
				t.Errorf("release %s had %q, which is gone or has changed", release, line)
			}
		}
	}
}

// Each line of protobuf.txt is a method, or a field or a value of an enumeration that a method sends or receives.
// Programs in any language that were built with the earlier contracts depend on their numbers and types, and JSON
// depends on their names.
func TestMessagesOfEarlierReleasesAreKept(t *testing.T) {
	requireRecordedLines(t, "protobuf.txt", messageContracts())
}

func messageContracts() []string {
	lines := map[string]bool{}
	protoregistry.GlobalFiles.RangeFiles(func(f protoreflect.FileDescriptor) bool {
		if strings.HasPrefix(string(f.Package()), "grpc.") {
			return true
		}
		for i := range f.Services().Len() {
			for k := range f.Services().Get(i).Methods().Len() {
				m := f.Services().Get(i).Methods().Get(k)
				lines[fmt.Sprintf("%s(%s, %t) (%s, %t)", m.FullName(), m.Input().FullName(), m.IsStreamingClient(), m.Output().FullName(), m.IsStreamingServer())] = true
				addMessage(m.Input(), lines)
				addMessage(m.Output(), lines)
			}
		}
		return true
	})
	return slices.Sorted(maps.Keys(lines))
}

// addMessage adds a line for each field of m, and of the messages and enumerations in it.
func addMessage(m protoreflect.MessageDescriptor, lines map[string]bool) {
	for i := range m.Fields().Len() {
		f := m.Fields().Get(i)
		kind := f.Kind().String()
		if f.Message() != nil {
			kind = string(f.Message().FullName())
		} else if f.Enum() != nil {
			kind = string(f.Enum().FullName())
			for k := range f.Enum().Values().Len() {
				v := f.Enum().Values().Get(k)
				lines[fmt.Sprintf("%s %s %d", kind, v.Name(), v.Number())] = true
			}
		}
		line := fmt.Sprintf("%s %d %s %s", f.FullName(), f.Number(), f.Cardinality(), kind)
		if lines[line] {
			return // the message was seen before
		}
		lines[line] = true
		if f.Message() != nil {
			addMessage(f.Message(), lines)
		}
	}
}

// Each line of go.txt is an exported declaration of a Go package, or a method or field of one. Worker programs that
// were written for an earlier release must compile. Generated code follows from the messages, which have a test of
// their own.
func TestGoProgramsOfEarlierReleasesCompile(t *testing.T) {
	methodOfPrivate := regexp.MustCompile(`: func \((\w+ )?\*?[a-z]\w*\) `) // the records contain methods of private types too, but no other program can name these types
	private := regexp.MustCompile(`\(\*[a-z]\w*\)$`)
	normalize := func(line string) string { return withoutParameterNames(private.ReplaceAllString(line, "(*private)")) }
	now := map[string]bool{}
	declarations := exportedDeclarations(t, "../..")
	writeRecord(t, "go.txt", declarations)
	for _, line := range declarations {
		now[normalize(line)] = true
	}
	// Programs implement these interfaces, so a new method would break them too.
	implemented := regexp.MustCompile(`^client: (Loader|Saver|Propagator|RollbackHandler)[. ]`)
	records := readReleased(t, "go.txt")
	released := slices.Concat(slices.Collect(maps.Values(records))...)
	for line := range now {
		if implemented.MatchString(line) && !slices.Contains(released, line) && *recordDir == "" {
			t.Errorf("%q is new in an interface that programs implement: add another interface instead", line)
		}
	}
	for release, lines := range records {
		for _, line := range lines {
			if !methodOfPrivate.MatchString(line) && !now[normalize(line)] {
				t.Errorf("release %s had %q, which is gone or has changed", release, line)
			}
		}
	}
}

// withoutParameterNames removes the names of the receiver, the parameters and the results from the declaration of a
// function, because a caller doesn't depend on them. It returns other lines unchanged.
func withoutParameterNames(line string) string {
	pkg, decl, _ := strings.Cut(line, ": ")
	file, err := parser.ParseFile(token.NewFileSet(), "", "package p; "+decl, 0)
	if err != nil || len(file.Decls) != 1 {
		return line
	}
	f, ok := file.Decls[0].(*ast.FuncDecl)
	if !ok {
		return line
	}
	for _, list := range []*ast.FieldList{f.Recv, f.Type.Params, f.Type.Results} {
		if list == nil {
			continue
		}
		var fields []*ast.Field
		for _, x := range list.List {
			for range max(1, len(x.Names)) {
				fields = append(fields, &ast.Field{Type: x.Type})
			}
		}
		list.List = fields
	}
	var out strings.Builder
	_ = printer.Fprint(&out, token.NewFileSet(), f)
	return pkg + ": " + out.String()
}

func exportedDeclarations(t *testing.T, root string) (out []string) {
	t.Helper()
	for _, dir := range []string{"client", "internal/worker/agent", "client/limpettest", "api", "api/limpet/v1", "api/compat", "api/compat/v1"} {
		files, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
		if err != nil || len(files) == 0 {
			t.Fatal(dir, files, err)
		}
		for _, file := range files {
			if strings.HasSuffix(file, "_test.go") || strings.HasSuffix(file, ".pb.go") {
				continue
			}
			set := token.NewFileSet()
			f, err := parser.ParseFile(set, file, nil, parser.SkipObjectResolution)
			if err != nil {
				t.Fatal(err)
			}
			ast.FileExports(f)
			for _, d := range f.Decls {
				for _, line := range exportedLines(set, d) {
					out = append(out, dir+": "+line)
				}
			}
		}
	}
	slices.Sort(out)
	return out
}

// exportedLines returns a line for each name that a declaration exports, and for each field and method of an exported
// type.
func exportedLines(set *token.FileSet, d ast.Decl) (out []string) {
	text := func(n ast.Node) string {
		var b strings.Builder
		_ = printer.Fprint(&b, set, n)
		return strings.Join(strings.Fields(b.String()), " ")
	}
	if f, ok := d.(*ast.FuncDecl); ok {
		f.Doc, f.Body = nil, nil
		return []string{text(f)}
	}
	for _, spec := range d.(*ast.GenDecl).Specs { //nolint:forcetypeassert // there is no other declaration
		switch s := spec.(type) {
		case *ast.ValueSpec:
			for _, name := range s.Names {
				out = append(out, "value "+name.Name)
			}
		case *ast.TypeSpec:
			var fields *ast.FieldList
			kind := text(s.Type)
			switch x := s.Type.(type) {
			case *ast.StructType:
				fields, kind = x.Fields, "struct"
			case *ast.InterfaceType:
				fields, kind = x.Methods, "interface"
			}
			out = append(out, "type "+s.Name.Name+" "+kind)
			if fields == nil {
				continue
			}
			for _, f := range fields.List {
				if len(f.Names) == 0 {
					out = append(out, s.Name.Name+" embeds "+text(f.Type))
				}
				for _, name := range f.Names {
					out = append(out, s.Name.Name+"."+name.Name+" "+text(f.Type))
				}
			}
		}
	}
	return out
}

// Each line of json.txt is `COMMAND: PATH...`. The paths name the members of the JSON that the command prints with -o
// json. In a path, [] stands for the elements of a list.
func TestJSONOfEarlierReleasesKeepsItsMembers(t *testing.T) {
	records := readReleased(t, "json.txt")
	hideClusters(t) // changes the current directory
	t.Setenv("LIMPET_TOKEN", "x")
	at := (&fakeNode{value: uniqueValue}).start(t)
	paths, problems, now := map[string]map[string]bool{}, map[string]string{}, []string{}
	for _, command := range commandsWithJSON(records) {
		code, out, errs := runCLI(t, append(strings.Fields(command), "-o", "json", "--addr", at)...)
		var answer any
		if err := json.Unmarshal([]byte(out), &answer); err != nil {
			problems[command] = fmt.Sprintf("exits with %d: %v: %s", code, err, errs)
			continue
		}
		paths[command] = map[string]bool{}
		addJSONPaths(answer, "", paths[command])
		now = append(now, command+": "+strings.Join(slices.Sorted(maps.Keys(paths[command])), " "))
	}
	writeRecord(t, "json.txt", now)
	for release, lines := range records {
		for _, line := range lines {
			command, want, _ := strings.Cut(line, ": ")
			if problem, ok := problems[command]; ok {
				t.Errorf("%s: `%s` %s", release, command, problem)
				continue
			}
			for path := range strings.FieldsSeq(want) {
				if !paths[command][path] {
					t.Errorf("%s: `%s -o json` printed %s, which is gone", release, command, path)
				}
			}
		}
	}
}

// addJSONPaths adds the path of each text, number and other simple value in v to out. The parameter at is the path of
// v.
func addJSONPaths(v any, at string, out map[string]bool) {
	switch v := v.(type) {
	case map[string]any:
		for name, x := range v {
			addJSONPaths(x, at+"."+name, out)
		}
	case []any:
		for _, x := range v {
			addJSONPaths(x, at+"[]", out)
		}
	default:
		out[at] = true
	}
}

// Each line of routes.txt is `METHOD PATH`. The tests of package rest check that a node serves all routes of the contract.
func TestRoutesOfEarlierReleasesAreKept(t *testing.T) {
	raw, err := os.ReadFile("../../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var contract struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(raw, &contract); err != nil {
		t.Fatal(err)
	}
	var now []string
	for path, methods := range contract.Paths {
		for method := range methods {
			now = append(now, strings.ToUpper(method)+" "+path)
		}
	}
	requireRecordedLines(t, "routes.txt", now)
}

// TestANodeServesEarlierReleases asks one node for the metrics, the HTTP requests and the settings that earlier releases served.
func TestANodeServesEarlierReleases(t *testing.T) { //nolint:tparallel // the subtests share the IDs of objects
	t.Parallel()
	addr, tokenFile := startTestNode(t)
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		t.Fatal(err)
	}
	grpc, err := strconv.Atoi(port)
	if err != nil {
		t.Fatal(err)
	}
	const httpPort = 3 // a development node uses ten ports; this is the distance from the gRPC port to the HTTP port
	h := &httpCaller{base: "http://" + net.JoinHostPort(host, strconv.Itoa(grpc+httpPort)), token: readLine(tokenFile)}
	command := func(t *testing.T, line string) {
		t.Helper()
		runSuccessfully(t, append(strings.Fields(line), "--addr", addr, "--token-file", tokenFile)...)
	}
	serveStoredClass(t, addr, h.token)
	t.Run("metrics", func(t *testing.T) { // each line is `NAME TYPE LABEL...`
		// Some metrics exist only while a task is queued or a worker has a sticky key, or after a key has left or a call has ended.
		for _, line := range []string{
			"call cart/ann add lamp",
			"worker pause spare", "run trigger idle", "workflow set chat key=input.chat",
			`run trigger chat --wait --input {"chat":"stays"}`,
			`run trigger chat --wait --input {"chat":"leaves"} --metadata {"limpet.release":"true"}`,
		} {
			command(t, line)
		}
		var page string
		testkit.WaitFor(t, "the metrics of queues and sticky keys", func() bool {
			_, page = h.do(t, "GET /metrics")
			return strings.Contains(page, `workflow="idle"`) && strings.Contains(page, `limpet_sticky_keys{space="chat"}`) &&
				strings.Contains(page, `step="wait"`)
		})
		requireRecordedLines(t, "metrics.txt", parseMetrics(page))
	})
	t.Run("requests", func(t *testing.T) { // each line is `METHOD PATH [BODY]`
		for release, lines := range readReleased(t, "requests.txt") {
			for _, line := range lines {
				h.prepareObjects(t)
				// A node refuses to move a pin in some states of the worker. So the status code 409 is allowed too.
				if status, answer := h.do(t, line); status/100 != 2 && status != http.StatusConflict {
					t.Errorf("%s accepted %s, which is answered with %d: %s", release, line, status, answer)
				}
			}
		}
	})
	t.Run("settings", func(t *testing.T) { // each line is a command that changes a setting of the cluster or of a workflow
		for _, lines := range readReleased(t, "settings.txt") {
			for _, line := range lines {
				command(t, line)
			}
		}
	})
}

type releasedCart struct {
	limpet.Stored[struct{ Lines []string }]
}

// serveStoredClass starts a worker with the stored class "cart", whose method "add" takes a text.
func serveStoredClass(t *testing.T, addr, token string) {
	t.Helper()
	c, err := limpet.New(limpet.WithToken(token), limpet.WithEndpoints(addr))
	if err != nil {
		t.Fatal(err)
	}
	class := limpet.NewClass(c, "cart", func() *releasedCart { return &releasedCart{} }, limpet.ClassOptions{})
	limpet.NewMethod(class, "add", func(x *releasedCart, _ limpet.Context, line string) (int, error) {
		x.State.Lines = append(x.State.Lines, line)
		return len(x.State.Lines), nil
	})
	w, err := limpet.NewWorker(c, "carts", limpet.WithClasses(class), limpet.WithoutGossip())
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- w.Run(t.Context()) }()
	t.Cleanup(func() {
		if err := errors.Join(<-ended, c.Close()); err != nil {
			t.Log(err)
		}
	})
	testkit.WaitFor(t, "the worker of the class", func() bool { return w.ID() != "" })
}

// parseMetrics returns a line for each metric of a metrics page, in the format of metrics.txt.
func parseMetrics(page string) (out []string) {
	kinds, labels := map[string]string{}, map[string]map[string]bool{}
	for line := range strings.Lines(page) {
		if kind, ok := strings.CutPrefix(line, "# TYPE "); ok {
			name, kind, _ := strings.Cut(strings.TrimSpace(kind), " ")
			kinds[name], labels[name] = kind, map[string]bool{}
			continue
		}
		name := regexp.MustCompile(`^\w+`).FindString(line)
		if kinds[name] == "" {
			name = regexp.MustCompile(`_(bucket|sum|count)$`).ReplaceAllString(name, "")
		}
		for _, label := range regexp.MustCompile(`(\w+)="`).FindAllStringSubmatch(line, -1) {
			if kinds[name] != "" && label[1] != "le" && label[1] != "quantile" {
				labels[name][label[1]] = true
			}
		}
	}
	for name, kind := range kinds {
		out = append(out, strings.Join(append([]string{name, kind}, slices.Sorted(maps.Keys(labels[name]))...), " "))
	}
	return out
}

// httpCaller sends the recorded requests. It replaces a name in braces, such as {run}, with the ID of an existing
// object.
type httpCaller struct {
	base, token string
	ids         map[string]string
}

// do sends a request that is written as "METHOD PATH [BODY]".
func (h *httpCaller) do(t *testing.T, line string) (status int, answer string) {
	t.Helper()
	for name, id := range h.ids {
		line = strings.ReplaceAll(line, "{"+name+"}", id)
	}
	parts := append(strings.SplitN(line, " ", 3), "")
	req, err := http.NewRequestWithContext(t.Context(), parts[0], h.base+parts[1], strings.NewReader(parts[2]))
	if err != nil {
		t.Fatal(err)
	}
	req.Header.Set("Authorization", "Bearer "+h.token)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = res.Body.Close() }()
	body, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(body)
}

// prepareObjects starts a run for the next request, and finds the IDs that requests need.
func (h *httpCaller) prepareObjects(t *testing.T) {
	t.Helper()
	read := func(line string, into any) {
		t.Helper()
		if status, answer := h.do(t, line); status != http.StatusOK || json.Unmarshal([]byte(answer), into) != nil {
			t.Fatalf("%s: %d %s", line, status, answer)
		}
	}
	type object struct {
		Metadata struct{ ID string }
		Name     string
	}
	if h.ids == nil {
		said, err := auth.UnverifiedClaims(h.token)
		if err != nil {
			t.Fatal(err)
		}
		h.ids = map[string]string{"tenant": string(said.Tenant)}
		var list struct{ Rows []object }
		for path, name := range map[string]string{"/workflows": "workflow", "/worker": "worker"} {
			read("GET /api/v1/tenants/{tenant}"+path, &list)
			for _, x := range list.Rows {
				if x.Name == "stay" || x.Name == "gpu-1" {
					h.ids[name] = x.Metadata.ID
				}
			}
		}
	}
	var run struct {
		Run   object
		Tasks []object
	}
	read(`POST /api/v1/stable/tenants/{tenant}/workflow-runs/trigger {"workflowName":"stay"}`, &run)
	h.ids["run"], h.ids["task"] = run.Run.Metadata.ID, run.Tasks[0].Metadata.ID
}
