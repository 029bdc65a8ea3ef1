package lab

import (
	"bytes"
	"fmt"
	"html"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/dev/chart"
)

func itoa[T ~int | ~int64 | ~uint64](n T) string { return strconv.FormatInt(int64(n), 10) }

const pageCSS = `:root{color-scheme:light dark;--bg:#fff;--fg:#1b1f24;--soft:#5b6570;--line:#d9dee3;--up:#b9dcc4;--leads:#2f7d4f;--frozen:#8fb3e0;--fault:#e0913c;--bad:#c62f2f}
@media(prefers-color-scheme:dark){:root{--bg:#15181c;--fg:#e4e8ec;--soft:#98a2ad;--line:#343b43;--up:#2d4a38;--leads:#5cb883;--frozen:#446a9c;--fault:#c07a2c;--bad:#f06a6a}}
body{font:15px/1.45 system-ui,sans-serif;background:var(--bg);color:var(--fg);max-width:1220px;margin:24px auto;padding:0 16px}
h1{font-size:22px;margin:0 0 4px}h2{font-size:16px;margin:24px 0 8px}p{margin:4px 0}.soft{color:var(--soft)}
.kept{color:var(--leads);font-weight:600}.broken{color:var(--bad);font-weight:600}
.figures{display:flex;flex-wrap:wrap;gap:8px 28px;margin:14px 0}.figures div b{display:block;font-size:20px}
.wide{overflow-x:auto}svg{display:block}
.up{fill:var(--up)}.leads{fill:var(--leads)}.frozen{fill:var(--frozen)}.fault{fill:var(--fault)}.exit{fill:var(--fg)}
.calm{stroke:var(--soft);stroke-dasharray:4 3}.mark{stroke:var(--bad);stroke-width:2}
table{border-collapse:collapse}td,th{text-align:left;padding:3px 16px 3px 0;border-bottom:1px solid var(--line);vertical-align:top}td.n{text-align:right}
.cols{display:flex;flex-wrap:wrap;gap:8px 48px}.key span{display:inline-block;width:12px;height:12px;margin:0 4px 0 14px;vertical-align:-1px}`

// legend explains the names and numbers in the report.
const legend = `<h2>How to read it</h2><dl class="soft"><dt>Names<dd>node-1 is a node of the cluster. workers-3 is a process with several workers, and agent-1 is a worker under limpet agent. The clients are at the host lab.
<dt>Started and finished runs<dd>These numbers include child runs. A replayed run finishes more than once. Some tasks fail on purpose, clients cancel runs, and a HARD run fails if its worker does not return in time.
<dt>Calls of clients<dd>"invoke" counts the calls. Their outcomes are "ok", "refused" and "unknown". A call without an answer is "unknown", because it may have taken effect. "result subscribed" counts the results for which clients waited, and "result delivered" those that they received.
<dt>State and workers<dd>Changes from the journals of the nodes, with their reasons, and the tasks that workers have recorded.
<dt>Violations<dd>The invariants are described in docs/reference/invariants.md. The history of this run is in its directory, next to the logs.</dl>`

// htmlPage returns the report as a single HTML file.
func htmlPage(r *Report) []byte {
	var b bytes.Buffer
	verdict := `<span class="kept">Kept: nothing was violated.</span>`
	if !r.OK() {
		verdict = fmt.Sprintf(`<span class="broken">Broken: %d violations, %d other errors.</span>`, len(r.Violations), len(r.Errors))
	}
	fmt.Fprintf(&b, `<!doctype html><html lang="en"><meta charset="utf-8"><meta name="viewport" content="width=device-width"><title>Fault lab: %s, seed %d</title><style>%s</style>`,
		html.EscapeString(r.Scenario), r.Seed, pageCSS)
	fmt.Fprintf(&b, "<h1>Fault lab: %s, seed %d</h1><p>%s</p>", html.EscapeString(r.Scenario), r.Seed, verdict)
	if r.About != "" {
		fmt.Fprintf(&b, `<p class="soft">%s</p>`, html.EscapeString(r.About))
	}
	where := "each process has its own host"
	if !r.HasNamespaces {
		where = "all processes use loopback"
		if len(r.LeftOut) > 0 {
			where += "; left out: " + strings.Join(r.LeftOut, ", ")
		}
	}
	fmt.Fprintf(&b, `<p class="soft">%s, %s. %d nodes, %d workers, %d clients; %s.</p>`,
		r.Began.UTC().Format("2 January 2006 15:04 MST"), r.Took.Round(time.Second), r.Nodes, r.Workers, r.Clients, html.EscapeString(where))
	if text := r.Late.String(); text != "" {
		fmt.Fprintf(&b, `<p class="soft">%s</p>`, html.EscapeString(text))
	}
	if r.Figures != "" {
		fmt.Fprintf(&b, `<p>%s</p>`, html.EscapeString(r.Figures))
	}
	b.WriteString(`<div class="figures">`)
	for _, f := range []struct {
		n    int
		text string
	}{
		{r.Started, "runs started"},
		{r.Finished, "runs finished"},
		{r.UnfinishedRuns, "runs not finished"},
		{r.StartedTasks, "tasks started"},
		{r.TotalFaults, "faults"},
		{r.Terms, "terms"},
		{len(r.Violations), "violations"},
	} {
		fmt.Fprintf(&b, "<div><b>%d</b>%s</div>", f.n, f.text)
	}
	b.WriteString("</div>")
	r.writeProblems(&b)
	b.WriteString("<h2>Timeline</h2>" +
		`<p class="key soft"><span style="background:var(--up)"></span>runs<span style="background:var(--leads)"></span>leads<span style="background:var(--frozen)"></span>frozen<span style="background:var(--fault)"></span>fault<span style="background:var(--fg)"></span>end of a process<span style="background:var(--bad)"></span>violation</p>`)
	b.WriteString(`<div class="wide">` + chart.SVG(r.timeline) + "</div>")
	b.WriteString(`<h2>Counts</h2><div class="cols">`)
	for _, t := range []struct {
		title  string
		counts map[string]int
	}{{"Faults", r.Faults}, {"Finished runs", r.Finals}, {"Calls of clients", r.Calls}, {"State and workers", r.State}} {
		fmt.Fprintf(&b, "<table><tr><th>%s<th>", t.title)
		for _, name := range keysByCount(t.counts) {
			fmt.Fprintf(&b, `<tr><td>%s<td class="n">%d`, html.EscapeString(name), t.counts[name])
		}
		b.WriteString("</table>")
	}
	b.WriteString("</div>" + legend + "</html>\n")
	return b.Bytes()
}

// writeProblems writes a table with the violations and errors, if there are any.
func (r *Report) writeProblems(b *bytes.Buffer) {
	if r.OK() {
		return
	}
	b.WriteString("<h2>Problems</h2><table><tr><th>Invariant<th>Time<th>Problem")
	const most = 50
	for _, v := range r.Violations[:min(most, len(r.Violations))] {
		fmt.Fprintf(b, "<tr><td>%s<td>%.1f s<td>%s", v.Invariant, v.At.Seconds(), html.EscapeString(v.Text))
	}
	for _, text := range r.Errors {
		fmt.Fprintf(b, "<tr><td>run<td><td>%s", html.EscapeString(text))
	}
	b.WriteString("</table>")
}
