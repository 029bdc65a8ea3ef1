package main

import (
	"encoding/json"
	"errors"
	"flag"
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

// The tests in this file compare the program with the records of its interfaces in testdata/interfaces. So a change that
// breaks users' programs is visible in the diff of a record. The records variables.txt, requests.txt and settings.txt are
// examples of use, and are written by hand. The flag below writes the others.

var rewriteInterfaces = flag.Bool("rewrite-interfaces", false, "write the records of the interfaces in testdata/interfaces")

// recordDir is absolute, because some tests change the current directory.
var recordDir, _ = filepath.Abs("testdata/interfaces")

func readRecord(t *testing.T, file string) []string {
	t.Helper()
	raw, err := os.ReadFile(filepath.Join(recordDir, file))
	if err != nil {
		t.Fatal(err)
	}
	return strings.Split(strings.TrimSuffix(string(raw), "\n"), "\n")
}

// requireRecordedLines fails the test for each line of a record that now lacks, and returns the lines that are only in now.
func requireRecordedLines(t *testing.T, file string, now []string) (added []string) {
	t.Helper()
	now = slices.Compact(slices.Sorted(slices.Values(now)))
	if *rewriteInterfaces {
		if err := os.WriteFile(filepath.Join(recordDir, file), []byte(strings.Join(now, "\n")+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	recorded := readRecord(t, file)
	for _, line := range recorded {
		if _, found := slices.BinarySearch(now, line); !found {
			t.Errorf("%s: %q is gone or has changed. If that breaks programs, users must gain from it, and the changelog needs an upgrade step. "+
				"Then use -rewrite-interfaces", file, line)
		}
	}
	return slices.DeleteFunc(now, func(line string) bool {
		_, found := slices.BinarySearch(recorded, line)
		return found
	})
}

// compareRecord fails the test unless a record has exactly the lines now.
func compareRecord(t *testing.T, file string, now []string) {
	t.Helper()
	for _, line := range requireRecordedLines(t, file, now) {
		t.Errorf("%s: %q is new; to record it, use -rewrite-interfaces", file, line)
	}
}

// Each line of commands.txt is `COMMAND` or `COMMAND --FLAG SHORTHAND TYPE DEFAULT`.
func TestInterfaceOfCommands(t *testing.T) {
	t.Setenv("TMPDIR", "/tmp") // the default of `limpet lab run --dir` depends on it
	root := newRoot(stdio{strings.NewReader(""), &strings.Builder{}, &strings.Builder{}})
	root.InitDefaultHelpCmd()
	root.InitDefaultCompletionCmd()
	compareRecord(t, "commands.txt", describeCommands(root))
}

// describeCommands returns the lines of commands.txt for a command and its subcommands.
func describeCommands(cmd *cobra.Command) []string {
	lines := []string{cmd.CommandPath()}
	cmd.InitDefaultHelpFlag()
	cmd.InitDefaultVersionFlag()
	host, _ := os.Hostname()
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		value := f.Value.String()
		if f.Name == "name" && value != "" && strings.HasPrefix(strings.ToLower(host), strings.ToLower(value)) {
			value = "(this host)"
		}
		lines = append(lines, fmt.Sprintf("%s --%s %q %s %q", cmd.CommandPath(), f.Name, f.Shorthand, f.Value.Type(), value))
	})
	for _, sub := range cmd.Commands() {
		lines = append(lines, describeCommands(sub)...)
	}
	return lines
}

// Each line of variables.txt is `NAME=VALUE`: a variable that commands read, with a value that keeps them from connecting.
// So a command that succeeds has ignored the variable.
func TestInterfaceOfVariables(t *testing.T) {
	hideClusters(t)
	t.Setenv("HATCHET_CLIENT_TOKEN", "x")
	t.Setenv("HATCHET_CLIENT_HOST_PORT", (&fakeNode{value: uniqueValue}).start(t))
	runSuccessfully(t, "worker", "list")
	for _, line := range readRecord(t, "variables.txt") {
		name, value, _ := strings.Cut(line, "=")
		t.Run(name, func(t *testing.T) {
			t.Setenv(name, value)
			if code, _, _ := runCLI(t, "worker", "list"); code == exitOK {
				t.Errorf("the variable %s is ignored", name)
			}
		})
	}
}

// Each line of protobuf.txt is a method, or a field or a value of an enumeration that a method sends or receives.
// Programs in any language depend on their numbers and types, and JSON depends on their names.
func TestInterfaceOfMessages(t *testing.T) {
	compareRecord(t, "protobuf.txt", messageContracts())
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

// Each line of go.txt is an exported declaration of a Go package, or a method or field of one. Generated code follows from
// the messages, which have a record of their own. A new method of an interface breaks the programs that implement it.
func TestInterfaceOfGoPackages(t *testing.T) {
	methodOfPrivate := regexp.MustCompile(`: func \((\w+ )?\*?[a-z]\w*(\[.*?\])?\) `) // no other program can name these types
	compareRecord(t, "go.txt", slices.DeleteFunc(exportedDeclarations(t, "../.."), methodOfPrivate.MatchString))
}

func exportedDeclarations(t *testing.T, root string) (out []string) {
	t.Helper()
	for _, dir := range []string{"client", "client/limpettest", "api", "api/limpet/v1", "api/compat", "api/compat/v1"} {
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
//
// The test tries the commands of the record, and those of nodeCommands. To add another command, add a line without paths.
func TestInterfaceOfJSON(t *testing.T) {
	commands := map[string]bool{}
	for _, args := range nodeCommands() {
		commands[strings.Join(args, " ")] = true
	}
	for _, line := range readRecord(t, "json.txt") {
		command, _, _ := strings.Cut(line, ":")
		commands[command] = true
	}
	hideClusters(t)
	t.Setenv("LIMPET_TOKEN", "x")
	at := (&fakeNode{value: uniqueValue}).start(t)
	var now []string
	for command := range commands {
		_, out, _ := runCLI(t, append(strings.Fields(command), "-o", "json", "--addr", at)...)
		var answer any
		if json.Unmarshal([]byte(out), &answer) != nil { // some commands print no JSON
			continue
		}
		paths := map[string]bool{}
		addJSONPaths(answer, "", paths)
		now = append(now, command+": "+strings.Join(slices.Sorted(maps.Keys(paths)), " "))
	}
	compareRecord(t, "json.txt", now)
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
func TestInterfaceOfRoutes(t *testing.T) {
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
	compareRecord(t, "routes.txt", now)
}

// TestInterfaceOfANode asks one node for the recorded metrics, HTTP requests and settings.
func TestInterfaceOfANode(t *testing.T) { //nolint:tparallel // the subtests share the IDs of objects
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
		requireRecordedLines(t, "metrics.txt", parseMetrics(page)) // other metrics can appear by chance, so new lines are no failure
	})
	t.Run("requests", func(t *testing.T) { // each line is `METHOD PATH [BODY]`
		for _, line := range readRecord(t, "requests.txt") {
			h.prepareObjects(t)
			// A node refuses to move a pin in some states of the worker. So the status code 409 is allowed too.
			if status, answer := h.do(t, line); status/100 != 2 && status != http.StatusConflict {
				t.Errorf("%s is answered with %d: %s", line, status, answer)
			}
		}
	})
	t.Run("settings", func(t *testing.T) { // each line is a command that changes a setting of the cluster or of a workflow
		for _, line := range readRecord(t, "settings.txt") {
			command(t, line)
		}
	})
}

type recordedCart struct {
	limpet.Stored[struct{ Lines []string }]
}

// serveStoredClass starts a worker with the stored class "cart", whose method "add" takes a text.
func serveStoredClass(t *testing.T, addr, token string) {
	t.Helper()
	c, err := limpet.New(limpet.WithToken(token), limpet.WithEndpoints(addr))
	if err != nil {
		t.Fatal(err)
	}
	class := limpet.NewClass(c, "cart", func() *recordedCart { return &recordedCart{} }, limpet.ClassOptions{})
	limpet.NewMethod(class, "add", func(x *recordedCart, _ limpet.Context, line string) (int, error) {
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
