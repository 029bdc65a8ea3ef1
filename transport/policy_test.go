package transport_test

import (
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/grpcserver"
)

var rewriteRolesTable = flag.Bool("rewrite", false, "write the table of who may make which call into docs/reference/permissions.md")

// allMethods returns the gRPC methods of all services of a node: those that this repository defines, and gRPC's health
// service.
func allMethods() []protoreflect.MethodDescriptor {
	out := limpetMethods()
	health := healthv1.File_grpc_health_v1_health_proto.Services().Get(0).Methods()
	for i := range health.Len() {
		out = append(out, health.Get(i))
	}
	return out
}

// methodName returns the full name of a method, such as /Dispatcher/Register.
func methodName(m protoreflect.MethodDescriptor) string {
	return "/" + string(m.Parent().FullName()) + "/" + string(m.Name())
}

// A method without a row in the policy can't be called by anybody. A row without a method is left over from a removed
// method.
func TestEveryMethodHasPolicyRow(t *testing.T) {
	rows := map[string]bool{}
	for call := range auth.Calls() {
		if strings.HasPrefix(call, "/") {
			rows[call] = true
		}
	}
	for _, m := range allMethods() {
		if !rows[methodName(m)] {
			t.Errorf("transport/auth/role_permissions.go has no row for %s", methodName(m))
		}
		delete(rows, methodName(m))
	}
	for call := range rows {
		t.Errorf("transport/auth/role_permissions.go has a row for %s, which no service has", call)
	}
}

// People who choose a role for a program read the manual, not the source. So the manual must match the policy.
func TestRolesDocumentMatchesPolicy(t *testing.T) {
	const file, head = "../docs/reference/permissions.md", "| gRPC method or HTTP route | role |\n|---|---|\n"
	raw, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	var want strings.Builder
	for call, need := range auth.Calls() {
		fmt.Fprintf(&want, "| `%s` | %s |\n", strings.TrimPrefix(call, "/"), need)
	}
	before, rest, found := strings.Cut(string(raw), head)
	table, after, _ := strings.Cut(rest, "\n\n")
	if !found {
		t.Fatalf("%s has no table with the header %q", file, head)
	}
	if strings.TrimSuffix(table, "\n")+"\n" != want.String() {
		if *rewriteRolesTable {
			text := before + head + want.String()
			if after != "" {
				text += "\n" + after
			}
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			return
		}
		t.Errorf("the table in %s differs from the policy; update it with `go test ./transport -run RolesDocument -rewrite`, and check the difference", file)
	}
	roles, err := os.ReadFile("../docs/cluster/roles-and-permissions.md")
	for _, role := range auth.Roles() {
		if !strings.Contains(string(roles), fmt.Sprintf("\n| `%s` |", role)) {
			t.Errorf("docs/cluster/roles-and-permissions.md doesn't describe the role %s (%v)", role, err)
		}
	}
}

// A client can send any number of messages in one stream, so the cost of the call says nothing about them.
func TestEveryStreamMessageHasCost(t *testing.T) {
	var kinds []string
	for _, m := range allMethods() {
		if !m.IsStreamingClient() {
			continue
		}
		for _, kind := range grpcserver.MessageKinds(m.Input()) {
			kinds = append(kinds, kind)
			if auth.CostOfMessage(kind) != auth.Cheap && auth.CostOf(methodName(m)) == auth.Cheap {
				t.Errorf("%s is cheap, so it has no part in the budget, but its message %s needs one", methodName(m), kind)
			}
		}
	}
	if slices.Sort(kinds); !slices.Equal(kinds, auth.MessageKinds()) {
		t.Errorf("messageCosts in transport/auth/role_permissions.go has rows for\n%q, but the streams have\n%q", auth.MessageKinds(), kinds)
	}
}
