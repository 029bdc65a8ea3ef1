package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// gradeAnnotation is the annotation of commands that return a grade as exit code.
const gradeAnnotation = "exit codes are grades"

func newCheck(c *client) *cobra.Command {
	limits := thresholds{DiskWarning: 20, DiskCritical: 5, LimitWarning: 80, LimitCritical: 95}
	var node, healthcheck bool
	cmd := &cobra.Command{
		Use: "check", Short: "Check the health of the cluster, for Nagios and other monitoring", Args: cobra.NoArgs,
		Long: "Check the health of the cluster, and print the result in one line. The command checks the leader, the number of nodes that\nanswer, disks, certificates, load, versions, and the limits at which the cluster refuses work. It also warns about\nfull disks of workers, calls and tasks that wait long, keys that can't be saved,\nschedules that can't start runs, timers that are late, keep failing or have no worker,\nstored keys that are nearly full or whose class has no worker, damaged files, failing erasures and backups, stored state\nwithout a recent backup, and sticky keys that a node of an older release has ignored.\n\nA node's disk that makes calls fail is critical, whatever --disk-critical is.\n\n" +
			"On a terminal, each problem has its own line.\n\n" +
			"If you set only one of --limit-warning and --limit-critical, the default of the other follows it where necessary.\n\n" +
			"The exit codes are those of Nagios plugins: 0 OK, 1 warning, 2 critical, 3 unknown.",
		Annotations: map[string]string{gradeAnnotation: ""},
		RunE: func(cmd *cobra.Command, _ []string) error {
			limits.adjustDefaults(cmd.Flags().Changed)
			if limits.DiskWarning < limits.DiskCritical || limits.DiskCritical < 0 || limits.DiskWarning > 100 {
				return fmt.Errorf("--disk-warning is %d and --disk-critical is %d: must be percentages from 0 to 100, and --disk-warning must not be the lower one", limits.DiskWarning, limits.DiskCritical)
			}
			if limits.LimitWarning > limits.LimitCritical || limits.LimitWarning < 1 || limits.LimitCritical > 100 {
				return fmt.Errorf("--limit-warning is %d and --limit-critical is %d: must be percentages from 1 to 100, and --limit-warning must not be the higher one", limits.LimitWarning, limits.LimitCritical)
			}
			check := func() error { return c.checkCluster(cmd.Context(), limits) }
			if node {
				check = func() error { return c.checkNode(cmd.Context()) }
			}
			err := check()
			if !healthcheck || !errors.Is(err, errReported) {
				return err
			}
			if exitCodeOf(err) == int(gradeWarning) {
				return nil
			}
			return &exitError{code: exitFailure, err: errReported} // Docker expects 0 or 1 from a health check, and reserves 2
		},
	}
	cmd.Flags().BoolVar(&node, "node", false, "check only whether the node at --addr is ready; needs no token")
	cmd.Flags().BoolVar(&healthcheck, "healthcheck", false, "return 1 if the result is critical or unknown, and otherwise 0, as Docker expects")
	cmd.Flags().IntVar(&limits.DiskWarning, "disk-warning", limits.DiskWarning, "percentage of free disk space below which the result is a warning")
	cmd.Flags().IntVar(&limits.DiskCritical, "disk-critical", limits.DiskCritical, "percentage of free disk space below which the result is critical")
	cmd.Flags().IntVar(&limits.LimitWarning, "limit-warning", limits.LimitWarning, "percentage of a limit, such as max-live-bytes, from which the result is a warning")
	cmd.Flags().IntVar(&limits.LimitCritical, "limit-critical", limits.LimitCritical, "percentage of a limit of the cluster or a node from which the result is critical")
	return cmd
}

// adjustDefaults moves a threshold for limits whose flag is not set, so that the warning threshold is never the higher one.
func (t *thresholds) adjustDefaults(isSet func(flag string) bool) {
	if !isSet("limit-critical") {
		t.LimitCritical = min(max(t.LimitCritical, t.LimitWarning), 100)
	}
	if !isSet("limit-warning") {
		t.LimitWarning = max(min(t.LimitWarning, t.LimitCritical), 1)
	}
}

// checkNode checks whether a node is ready: the one at the first of the configured addresses.
func (c *client) checkNode(ctx context.Context) error {
	addrs, err := c.nodeAddrs()
	if err != nil {
		return err
	}
	secure, err := c.tlsConfig()
	if err != nil {
		return err
	}
	conn, err := dial(addrs[:1], secure)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	answer, err := healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})
	switch {
	case err != nil:
		return c.reportGrade([]finding{{Grade: gradeCritical, Text: errorFromStatus(err, addrs[:1]).Error()}}, "")
	case answer.GetStatus() != healthv1.HealthCheckResponse_SERVING:
		return c.reportGrade([]finding{{Grade: gradeCritical, Text: "the node at " + addrs[0] + " is not ready; /readyz?verbose on its HTTP port shows the reason"}}, "")
	}
	return c.reportGrade(nil, "the node at "+addrs[0]+" is ready")
}

func (c *client) checkCluster(ctx context.Context, limits thresholds) error {
	var st *limpetv1.GetClusterStatusResponse
	err := c.do(ctx, c.timeout, func(ctx context.Context, a limpetv1.AdminClient) (err error) {
		st, err = a.GetClusterStatus(ctx, &limpetv1.GetClusterStatusRequest{WithProblems: true})
		return err
	})
	if code := exitCodeOf(err); err != nil && code == exitUnavailable && !errors.Is(err, errNoCluster) {
		return c.reportGrade([]finding{{Grade: gradeCritical, Text: err.Error()}}, "")
	} else if err != nil {
		return err
	}
	findings, summary := findClusterProblems(st, limits)
	return c.reportGrade(findings, summary)
}

// reportGrade prints all findings, the worst first: as a list on a terminal, in the format of --output, or else in one line.
// It returns an error with the grade of the worst finding as exit code, or nil if there are no findings.
func (c *client) reportGrade(findings []finding, summary string) error {
	slices.SortStableFunc(findings, func(a, b finding) int { return cmp.Compare(b.Grade, a.Grade) })
	worst, texts := gradeOK, []string{}
	for _, f := range findings {
		worst = max(worst, f.Grade)
		texts = append(texts, f.Text)
	}
	switch {
	case c.isForPrograms():
		if err := c.printValue(map[string]any{"grade": worst.String(), "findings": texts, "summary": summary}); err != nil {
			return err
		}
	case c.width() > 0 && len(texts) > 0 && summary != "":
		c.printLine("LIMPET %s: %s", worst.String(), summary)
		for _, text := range texts {
			c.printLine("  - %s", text) // not wrapped, so that its commands can be copied
		}
	default:
		if summary != "" {
			texts = append(texts, summary)
		}
		// Monitoring programs treat the text after a "|" as performance data.
		c.printLine("LIMPET %s: %s", worst.String(), strings.ReplaceAll(input.Line(strings.Join(texts, "; ")), "|", "/"))
	}
	if worst == gradeOK {
		return nil
	}
	return &exitError{code: int(worst), err: errReported}
}

// errReported sets an exit code without a message, because the command has already printed the result.
var errReported = errors.New("said")

// grade is the severity of a problem. Its values are the exit codes of Nagios plugins.
type grade int

// The grades, with the values that Nagios defines.
const (
	gradeOK grade = iota
	gradeWarning
	gradeCritical
	gradeUnknown
)

// String returns the name of the grade in the output of a Nagios plugin.
func (g grade) String() string {
	return [...]string{"OK", "WARNING", "CRITICAL", "UNKNOWN"}[g]
}

// thresholds contains the percentages at which findings begin.
type thresholds struct {
	DiskWarning, DiskCritical   int // of free disk space
	LimitWarning, LimitCritical int // of the use of a limit
}

// finding is a problem in the cluster.
type finding struct {
	Grade grade
	Text  string
}

// findClusterProblems returns the problems of a cluster, and a summary of its state.
func findClusterProblems(st *limpetv1.GetClusterStatusResponse, limits thresholds) (out []finding, summary string) {
	var silent, answering []string
	free, abstaining := 100, 0
	for _, n := range st.GetNodes() {
		switch {
		case n.GetError() == "":
			out, free = append(out, checkCertificate(n, time.Now())...), min(free, percentFree(n))
			if n.GetVoter() {
				answering = append(answering, n.GetName())
			}
			if n.GetState() == clusterapi.StateAbstaining {
				abstaining++
			}
			if n.GetVoter() && n.GetHealth() != "" && !n.GetHealthy() {
				out = append(out, finding{gradeWarning, n.GetName() + " is unhealthy: it " + n.GetHealth()})
			}
		case n.GetVoter():
			silent = append(silent, n.GetName())
		}
	}
	out = slices.Concat(out, checkStorage(st), checkDisks(st, limits), checkWorkerDisks(st))
	voters := len(silent) + len(answering)
	switch quorum := voters/2 + 1; {
	case abstaining > 0 && voters-abstaining < quorum:
		out = append(out, finding{gradeCritical, fmt.Sprintf("no quorum: %d of %d nodes have incomplete data; put their data back, or stop all nodes and run `limpet recover` on the complete data directories", abstaining, voters)})
	case abstaining > 0 && len(answering)-abstaining < quorum && len(silent) > 0 && st.GetLeader() == "":
		out = append(out, finding{gradeCritical, fmt.Sprintf("no quorum: %d of %d nodes answer and can vote, and %d are needed; start %s", len(answering)-abstaining, voters, quorum, strings.Join(silent, " and "))})
	case len(answering) < quorum:
		out = append(out, finding{gradeCritical, fmt.Sprintf("no quorum: %d of %d nodes answer, and %d are needed; start %s", len(answering), voters, quorum, strings.Join(silent, " and "))})
	case len(silent) > 0:
		out = append(out, finding{gradeWarning, fmt.Sprintf("%s %s not answer; the cluster tolerates %s; start %s, or remove %[4]s with `limpet cluster remove`",
			strings.Join(silent, " and "), plural(len(silent), "does", "do"), describeToleratedFailures(max(0, len(answering)-abstaining-quorum)), plural(len(silent), "it", "them"))})
	}
	if st.GetLeader() == "" {
		out = append(out, finding{gradeCritical, "no leader: the cluster accepts no changes; /readyz?verbose on each node shows what the node waits for"})
	}
	if st.GetSaturated() {
		out = append(out, finding{gradeWarning, "saturated: clients start more runs than the cluster can finish"})
	}
	return slices.Concat(out, checkLimits(st.GetLimits(), limits), checkKeyLimits(st.GetFullestKeys(), limits), checkVersions(st), checkWorkflows(st), checkBackup(st, time.Now())), fmt.Sprintf("leader %s, %d of %d nodes answer, %d%% free space on the fullest disk", cmp.Or(st.GetLeader(), "-"), len(answering), voters, free)
}

// checkBackup returns a finding if the cluster has the only recent copy of stored state.
func checkBackup(st *limpetv1.GetClusterStatusResponse, now time.Time) []finding {
	const maxAgeDays = 8 // a weekly backup is enough
	if st.GetStoredKeys() == 0 || time.UnixMilli(st.GetBackupMs()).AddDate(0, 0, maxAgeDays).After(now) {
		return nil
	}
	advice := "set backup-dir, or use `limpet snapshot save`; backups contain the state unencrypted"
	if slices.ContainsFunc(st.GetNodes(), func(n *limpetv1.NodeInfo) bool { return n.GetStorage().GetBackupProblem() != "" }) {
		advice = "use `limpet snapshot save` until the automatic backups work"
	}
	return []finding{{gradeWarning, fmt.Sprintf("%d key(s) have stored state, but the cluster knows of no backup in the last %d days; %s", st.GetStoredKeys(), maxAgeDays, advice)}}
}

// describeToleratedFailures describes how many more nodes can fail before the cluster loses its majority.
func describeToleratedFailures(n int) string {
	if n == 0 {
		return "no further failure"
	}
	return fmt.Sprintf("%d further %s", n, plural(n, "failure", "failures"))
}

func plural(n int, one, more string) string {
	if n == 1 {
		return one
	}
	return more
}

// checkCertificate returns a finding if the TLS certificate of a node expires soon.
func checkCertificate(n *limpetv1.NodeInfo, now time.Time) []finding {
	const early, late = 30 * day, 7 * day
	if n.GetCertificateEndsMs() == 0 {
		return nil
	}
	left := time.UnixMilli(n.GetCertificateEndsMs()).Sub(now)
	switch text := fmt.Sprintf("the certificate of %s expires in %d days; renew it with `limpet tls cert`", n.GetName(), max(0, int(left/day))); {
	case left < late:
		return []finding{{gradeCritical, text}}
	case left < early:
		return []finding{{gradeWarning, text}}
	}
	return nil
}

// checkVersions compares the voting nodes that answer. It returns findings if they have different versions, or if two
// of them have a different state at the same position in the log.
func checkVersions(st *limpetv1.GetClusterStatusResponse) (out []finding) {
	versions, hashes := map[string][]string{}, map[uint64]string{}
	for _, n := range st.GetNodes() {
		if n.GetError() != "" || !n.GetVoter() {
			continue
		}
		versions[n.GetVersion()] = append(versions[n.GetVersion()], n.GetName())
		if n.GetStateHash() == "" { // the node did not compute the hash in time
			continue
		}
		if first, ok := hashes[n.GetSeq()]; ok && first != n.GetStateHash() {
			out = append(out, finding{gradeCritical, fmt.Sprintf("the state of %s differs from that of other nodes at seq %d; this is a bug in Limpet; keep the data directories, and report it", n.GetName(), n.GetSeq())})
		}
		hashes[n.GetSeq()] = n.GetStateHash()
	}
	if len(versions) < 2 {
		return append(out, checkLevel(st)...)
	}
	var texts []string
	for _, version := range slices.Sorted(maps.Keys(versions)) {
		texts = append(texts, strings.Join(versions[version], " and ")+" "+version)
	}
	return append(out, finding{gradeWarning, "the nodes have different versions (" + strings.Join(texts, ", ") + "); for the next step, see `limpet cluster upgrade-status`"})
}

// checkLevel returns a finding if the nodes that answer have one version, but the cluster can't use its features. A dead node of
// an older release or a full disk can hold the level for ever.
func checkLevel(st *limpetv1.GetClusterStatusResponse) []finding {
	u := newUpgradeStatus(int(st.GetLevel()), upgradeServers(st))
	if len(u.Behind) == 0 {
		u.checkRoom(st)
	}
	if u.Level == 0 || u.Level >= u.Newest || len(u.Behind) == 0 {
		return nil
	}
	return []finding{{gradeWarning, fmt.Sprintf("the cluster refuses the features of its release, because %s %s the upgrade; %s",
		strings.Join(u.Behind, " and "), plural(len(u.Behind), "delays", "delay"), u.Next)}}
}

// checkWorkflows returns a finding for each problem of a workflow. These findings are never critical, because the cluster
// continues to serve the other workflows.
func checkWorkflows(st *limpetv1.GetClusterStatusResponse) (out []finding) {
	for _, p := range st.GetProblems() {
		if p.GetCode() == limpetv1.ProblemClassWithoutWorker {
			out = append(out, finding{gradeWarning, describeClassWithoutWorker(p)})
			continue
		}
		noun := "workflow"
		switch p.GetCode() {
		case limpetv1.ProblemTimerFails, limpetv1.ProblemTimerWaits:
			noun = "method"
		case limpetv1.ProblemCallsTimeOut, limpetv1.ProblemTimersLate, limpetv1.ProblemCallsWait, limpetv1.ProblemCallsHeld:
			noun = "class"
		case limpetv1.ProblemKeysStuck:
			noun = "class or key space"
		}
		out = append(out, finding{gradeWarning, fmt.Sprintf("%s %q of tenant %s %s", noun, p.GetWorkflow(), p.GetTenant(), describeWorkflowProblem(p))})
	}
	if st.GetMoreProblems() {
		out = append(out, finding{gradeWarning, "more classes or workflows have problems"})
	}
	return out
}

// describeClassWithoutWorker suggests no pipeline, because `limpet check` can't print the character "|".
func describeClassWithoutWorker(p *limpetv1.WorkflowProblem) string {
	class := p.GetWorkflow()
	data := fmt.Sprintf("%d stored key(s)", p.GetStoredKeys())
	if p.GetTimers() > 0 {
		data += fmt.Sprintf(" with %d timer(s)", p.GetTimers())
	}
	return fmt.Sprintf("class %q of tenant %s has %s, but no worker has a stored class of this name; start its worker, or if you have renamed it, "+
		"use `%s`, change \"class\" in each line, and use `limpet key import keys.jsonl`; `%s` deletes the old keys", class, p.GetTenant(), data,
		commandWithValue("limpet key export {} > keys.jsonl", class), commandWithValue("limpet key delete --all {}", class))
}

func describeWorkflowProblem(p *limpetv1.WorkflowProblem) string {
	var why string
	switch p.GetCode() {
	case limpetv1.ProblemPlainKeyLimit:
		return "declares a sticky key, but a node of an older release has stored it as a plain limit; restart its workers after the upgrade"
	case limpetv1.ProblemTimerFails:
		class := p.GetWorkflow()[:max(0, strings.LastIndexByte(p.GetWorkflow(), '.'))]
		return "has timers that keep failing; see `" + commandWithValue("limpet key list --stored {} --failing", class) + "`"
	case limpetv1.ProblemTimersLate, limpetv1.ProblemCallsWait, limpetv1.ProblemTasksWait:
		return describeLongWait(p)
	case limpetv1.ProblemKeysStuck:
		return "has keys that can't be saved; they lose their changes if their worker stops; see `limpet key list --state stuck`"
	case limpetv1.ProblemCallsHeld:
		return fmt.Sprintf("has %d call(s) that are held after a restore, because they may have paid since the backup; see `limpet step held`", p.GetCalls())
	case limpetv1.ProblemTimerWaits:
		return "has timers that are due, but no connected worker has this method; start one, or delete their keys if the class is gone"
	case limpetv1.ProblemCallsTimeOut:
		return "has a key whose calls time out, perhaps behind a method that ignores its cancellation; `" + commandWithValue("limpet explain {}", p.GetRun()) +
			"` shows the method and the key, and `limpet key release CLASS/KEY` replaces the instance"
	case cause.Unserved.String():
		why = "the cluster lacks a feature of the workflow"
	case cause.NoKey.String():
		why = "its runs get no idempotency key"
	case cause.NoStickyKey.String():
		why = "its runs get no valid sticky key"
	case cause.NoWorker.String():
		why = "the worker in its metadata can't take them"
	default:
		return "has the problem " + p.GetCode()
	}
	return fmt.Sprintf("has a schedule that can't start runs (%s), because %s; see `%s`",
		p.GetSchedule(), why, commandWithValue("limpet schedule list --workflow {}", p.GetWorkflow()))
}
