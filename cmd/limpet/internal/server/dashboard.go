package server

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/demo"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/textfile"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/web"
)

// newDashboard creates the web dashboard, which the HTTP port of the node serves.
func (p *program) newDashboard(verifier *auth.Verifier) *dashboard.Dashboard {
	cfg := dashboard.Config{
		Node: p.node, Calls: p.grpc, Verifier: verifier, Keys: p.keys, Now: p.wallClock, Files: web.Dist(), URL: p.settings.ServerURL, Version: p.options.Version, OldestWait: p.timeline.OldestWait,
		OIDC: p.oidc, Cluster: &call.Cluster{Backend: p.node}, Logger: p.log.Named("dashboard"), MaxBodySize: rest.MaxBodySize(p.settings.MaxMessage),
	}
	if p.devClusterDir != "" {
		cfg.Lab = &devLab{dir: p.devClusterDir, self: p.settings.Name}
	}
	return dashboard.New(cfg)
}

// OIDCConfig returns the configuration for logins with an identity provider, or nil if none is set.
func (s *Settings) OIDCConfig() (*dashboard.OIDC, error) {
	if s.OIDCIssuer == "" {
		for name, value := range map[string]string{"oidc-client-id": s.OIDCClientID, "oidc-client-secret-file": s.OIDCSecretFile, "oidc-roles": strings.Join(s.OIDCRoles, ",")} {
			if value != "" {
				return nil, s.invalidSetting(name, value, "needs oidc-issuer; set both, or none")
			}
		}
		return nil, nil
	}
	out := &dashboard.OIDC{
		Issuer: s.OIDCIssuer, ClientID: s.OIDCClientID, Scopes: s.OIDCScopes, Groups: s.OIDCGroups, Roles: map[string]auth.Role{}, BaseURL: strings.TrimSuffix(s.ServerURL, "/"),
	}
	switch {
	case s.OIDCClientID == "":
		return nil, s.invalidSetting("oidc-client-id", "", "must be the client ID of this cluster at the identity provider")
	case s.ServerURL == "":
		return nil, s.invalidSetting("server-url", "", "must be the URL at which browsers reach the nodes, because the identity provider redirects them to /ui/oidc/callback there")
	case len(s.OIDCRoles) == 0:
		return nil, s.invalidSetting("oidc-roles", "", "must assign roles to groups, for example ops=operate (use *=read to give all users read access)")
	}
	for _, pair := range s.OIDCRoles {
		group, role, _ := strings.Cut(pair, "=")
		if group == "" || !slices.Contains(DashboardRoles(), role) {
			return nil, s.invalidSetting("oidc-roles", pair, "must be GROUP=ROLE, with the role "+choice.Or(DashboardRoles()))
		}
		out.Roles[group] = auth.Role(role)
	}
	if s.OIDCSecretFile != "" {
		secret, err := textfile.Value(s.OIDCSecretFile)
		if err != nil {
			return nil, s.invalidSetting("oidc-client-secret-file", s.OIDCSecretFile, err.Error()+"; must be a file with the client secret")
		}
		out.Secret = secret
	}
	return out, nil
}

// devLab lets the dashboard stop, pause and restart processes of the development cluster in dir. The field self is the
// name of this node.
type devLab struct{ dir, self string }

// Look implements [dashboard.Lab].
func (l *devLab) Look() (dashboard.LabState, error) {
	out := dashboard.LabState{Nodes: []dashboard.LabProcess{}, Workers: []dashboard.LabProcess{}, Invariants: []dashboard.Invariant{}}
	d, err := devcluster.Load(l.dir)
	if err != nil {
		return out, err
	}
	for _, m := range d.Members() {
		p := dashboard.LabProcess{Name: m.Name, State: "running"}
		if m.PID == 0 {
			p.State = "stopped"
		} else if m.Frozen {
			p.State = "paused"
		}
		if m.Worker {
			out.Workers = append(out.Workers, p)
		} else {
			out.Nodes = append(out.Nodes, p)
		}
	}
	if len(out.Workers) == 0 {
		return out, nil
	}
	r, err := demo.Read(d)
	if err != nil {
		return out, err
	}
	for _, i := range []dashboard.Invariant{
		{Name: "no-double", Text: "No task ran twice", Broken: r.Doubled, Of: r.Steps},
		{Name: "hard-stays", Text: "No HARD run moved to another worker", Broken: r.HardMoved, Of: r.Runs},
		{Name: "no-loss", Text: "No completed task was lost, and every task found the state of its run", Broken: r.Lost, Of: r.Steps},
		{Name: "no-failure", Text: "No run failed", Broken: r.Failed, Of: r.Runs},
	} {
		i.Holds = i.Broken == 0
		out.Invariants = append(out.Invariants, i)
	}
	return out, nil
}

// Act implements [dashboard.Lab].
func (l *devLab) Act(ctx context.Context, act, name string) error {
	d, err := devcluster.Load(l.dir)
	if err != nil {
		return err
	}
	do := map[string]func(context.Context, string) error{
		"stop":   func(ctx context.Context, name string) error { return onlyError(d.End(ctx, name)) },
		"kill":   func(ctx context.Context, name string) error { return onlyError(d.Kill(ctx, name)) },
		"pause":  func(ctx context.Context, name string) error { return onlyError(d.Freeze(ctx, name)) },
		"resume": func(ctx context.Context, name string) error { return onlyError(d.Thaw(ctx, name)) },
		"start": func(ctx context.Context, name string) error {
			_, _, err := d.Restart(ctx, name)
			return err
		},
	}[act]
	if do == nil {
		return fmt.Errorf("unknown action %q: must be stop, kill, pause, resume or start", act)
	}
	if name == devcluster.Leader {
		if name, err = d.Leader(ctx); err != nil {
			return err
		}
	}
	if name != l.self {
		return do(ctx, name)
	}
	// The response must reach the browser before the node stops itself.
	const answered = 200 * time.Millisecond
	time.AfterFunc(answered, func() { _ = do(context.WithoutCancel(ctx), name) })
	return nil
}

func onlyError[T any](_ T, err error) error { return err }

// DashboardRoles returns the names of the roles that may use the dashboard.
func DashboardRoles() (names []string) {
	for _, role := range auth.Roles() {
		if role.May(auth.RequiredPermissions("GET /ui/watch")) {
			names = append(names, string(role))
		}
	}
	return names
}
