package main

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"
	"go.yaml.in/yaml/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// Operators need their tools most while a node is down. The test kills or freezes the leader of three nodes. Then it
// runs the scripts of all commands, and makes all reading calls of the HTTP API and the dashboard.
func TestEverythingWorksWithOneNodeDown(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*devcluster.Cluster, context.Context, string) (devcluster.Act, error){
		"killed": (*devcluster.Cluster).Kill, "frozen": (*devcluster.Cluster).Freeze,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			d := startTestCluster(t, 3)
			act, err := fault(d, t.Context(), devcluster.Leader)
			if err != nil {
				t.Fatal(err)
			}
			down := slices.Index([]string{d.Name(0), d.Name(1), d.Name(2)}, act.Name)
			up := (down + 1) % d.Nodes
			testkit.WaitFor(t, "another leader", func() bool {
				_, out, _ := runCLI(t, "cluster", "status", "--addr", d.GRPC(up), "--token-file", d.Path("node-1", "admin.token"), "-o", "json")
				var st struct{ Leader string }
				return json.Unmarshal([]byte(out), &st) == nil && st.Leader != "" && st.Leader != act.Name
			})
			token := startTestWorkers(t, d, up)

			t.Run("HTTP", func(t *testing.T) { requestAllPages(t, d.HTTP(up), readLine(token)) })
			t.Run("dashboard", func(t *testing.T) { makeAllReadingCalls(t, d.GRPC(up), readLine(token)) })
			t.Run("cluster", func(t *testing.T) {
				runScripts(t, d.GRPC(down)+","+d.GRPC(up), token, testscript.Params{Files: []string{"testdata/minority.txt"}})
			})
			t.Run("commands", func(t *testing.T) {
				files, err := filepath.Glob("testdata/script/*.txt")
				if err != nil {
					t.Fatal(err)
				}
				// Two scripts expect a single node. local.txt calls no node, and changes the contexts that all tests share.
				others := []string{"cluster.txt", "released.txt", "local.txt"}
				files = slices.DeleteFunc(files, func(file string) bool { return slices.Contains(others, filepath.Base(file)) })
				runScripts(t, d.GRPC(up), token, testscript.Params{Files: files})
			})
		})
	}
}

// requestAllPages requests every path of the HTTP API that has the method GET. Its IDs are unknown, so that the node
// also searches the history.
func requestAllPages(t *testing.T, url, token string) {
	t.Helper()
	raw, err := os.ReadFile("../../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var api struct{ Paths map[string]map[string]any }
	if err := yaml.Unmarshal(raw, &api); err != nil {
		t.Fatal(err)
	}
	claims, err := auth.UnverifiedClaims(token)
	if err != nil {
		t.Fatal(err)
	}
	paths := []string{"/", "/readyz", "/status.json", "/metrics"}
	for path, methods := range api.Paths {
		if methods["get"] != nil {
			path = strings.ReplaceAll(path, "{tenant}", string(claims.Tenant))
			paths = append(paths, regexp.MustCompile(`\{[^}]+\}`).ReplaceAllString(path, "00000000-0000-7000-8000-000000000001"))
		}
	}
	answered := 0
	for _, path := range paths {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url+path, http.NoBody)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("Authorization", "Bearer "+token)
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if res.StatusCode >= http.StatusInternalServerError {
			t.Errorf("GET %s: %s: %s", path, res.Status, body)
		} else if res.StatusCode == http.StatusOK {
			answered++
		}
	}
	if answered < 20 {
		t.Errorf("only %d of %d requests succeeded", answered, len(paths))
	}
}

// makeAllReadingCalls makes the calls from which the dashboard gets its data, with empty requests.
func makeAllReadingCalls(t *testing.T, addr, token string) {
	t.Helper()
	conn, err := dial([]string{addr}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "bearer "+token)
	for _, m := range limpetv1.Admin_ServiceDesc.Methods {
		if !strings.HasPrefix(m.MethodName, "Get") && !strings.HasPrefix(m.MethodName, "List") {
			continue
		}
		err := conn.Invoke(ctx, "/"+limpetv1.Admin_ServiceDesc.ServiceName+"/"+m.MethodName, &emptypb.Empty{}, &emptypb.Empty{})
		if !slices.Contains([]codes.Code{codes.OK, codes.InvalidArgument, codes.NotFound}, status.Code(err)) {
			t.Errorf("%s: %v", m.MethodName, err)
		}
	}
}
