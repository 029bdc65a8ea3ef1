package check

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"log/slog"
	"math"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"go.yaml.in/yaml/v3"
)

// exported returns the labels of each metric that a node exports. It reads them from a file that the tests of
// transport/metrics compare with the program.
func exported(t *testing.T) map[string][]string {
	t.Helper()
	text, err := os.ReadFile("../../../transport/metrics/testdata/kept.txt")
	if err != nil {
		t.Fatal(err)
	}
	out := map[string][]string{}
	for _, m := range regexp.MustCompile(`(?m)^(\w+)\{([\w,]*)\} (\w+)`).FindAllStringSubmatch(string(text), -1) {
		names := append(strings.Split(m[2], ","), "job", "instance")
		if m[3] == "histogram" {
			out[m[1]+"_bucket"], out[m[1]+"_sum"], out[m[1]+"_count"] = append(names, "le"), names, names
			out[m[1]] = names // the name of the native histogram
		} else {
			out[m[1]] = names
		}
	}
	// These metrics come from Prometheus and its client library.
	for _, name := range []string{"up", "process_resident_memory_bytes", "process_cpu_seconds_total"} {
		out[name] = []string{"job", "instance"}
	}
	return out
}

// check returns the errors of a query: wrong syntax, and metrics or labels that are not in known.
func check(known map[string][]string, query string) (bad []string) {
	query = strings.NewReplacer("$__rate_interval", "5m", "$job", "limpet").Replace(query)
	expr, err := parser.NewParser(parser.Options{}).ParseExpr(query)
	if err != nil {
		return []string{err.Error()}
	}
	var all []string // labels of the metrics in the query
	parser.Inspect(expr, func(n parser.Node, _ []parser.Node) error {
		if v, ok := n.(*parser.VectorSelector); ok {
			own, found := known[v.Name]
			if !found {
				bad = append(bad, fmt.Sprintf("there is no metric %q", v.Name))
			}
			all = append(all, own...)
			for _, m := range v.LabelMatchers {
				if m.Name != labels.MetricName && found && !slices.Contains(own, m.Name) {
					bad = append(bad, fmt.Sprintf("%s has no label %q", v.Name, m.Name))
				}
			}
		}
		return nil
	})
	parser.Inspect(expr, func(n parser.Node, _ []parser.Node) error {
		var names []string
		switch e := n.(type) {
		case *parser.AggregateExpr:
			names = e.Grouping
		case *parser.BinaryExpr:
			if e.VectorMatching != nil {
				names = slices.Concat(e.VectorMatching.MatchingLabels, e.VectorMatching.Include)
			}
		}
		for _, name := range names {
			if !slices.Contains(all, name) {
				bad = append(bad, fmt.Sprintf("no metric in the query has the label %q", name))
			}
		}
		return nil
	})
	return bad
}

func TestCheckFindsInvalidQueries(t *testing.T) {
	known := exported(t)
	for query, want := range map[string]string{
		`max by (workflow) (limpet_queue_depth{reason="X"})`: "",
		`limpet_queue_length`:                                "there is no metric",
		`limpet_queue_depth{task="x"}`:                       `has no label "task"`,
		`sum by (worker) (limpet_queue_depth)`:               `has the label "worker"`,
		`sum(limpet_queue_depth`:                             "parse error",
	} {
		got := strings.Join(check(known, query), "\n")
		if want == "" && got != "" || !strings.Contains(got, want) {
			t.Errorf("%s: got the errors %q, want %q", query, got, want)
		}
	}
}

func TestAlertsUseExportedMetricsAndHaveRunbooks(t *testing.T) {
	known := exported(t)
	groups, errs := rulefmt.ParseFile("../rules.yaml", false, model.UTF8Validation, parser.NewParser(parser.Options{}), slog.New(slog.DiscardHandler))
	for _, err := range errs {
		t.Error(err)
	}
	doc, err := os.ReadFile("../../../docs/cluster/troubleshooting.md")
	if err != nil {
		t.Fatal(err)
	}
	alerts := 0
	for _, g := range groups.Groups {
		for _, r := range g.Rules {
			alerts++
			for _, text := range check(known, r.Expr) {
				t.Errorf("%s: %s", r.Alert, text)
			}
			if want := "https://github.com/limpet-dev/limpet/blob/main/docs/cluster/troubleshooting.md#" + strings.ToLower(r.Alert); r.Annotations["runbook_url"] != want {
				t.Errorf("%s: the runbook is %q, want %q", r.Alert, r.Annotations["runbook_url"], want)
			}
			if !strings.Contains(string(doc), "\n#### "+r.Alert+"\n") {
				t.Errorf("docs/cluster/troubleshooting.md has no section %s", r.Alert)
			}
		}
	}
	if sections := len(regexp.MustCompile(`(?m)^#### Limpet\w+$`).FindAllString(string(doc), -1)); alerts == 0 || sections != alerts {
		t.Errorf("there are %d alerts, but docs/cluster/troubleshooting.md has %d sections for them", alerts, sections)
	}
}

func TestDashboardsUseExportedMetrics(t *testing.T) {
	known := exported(t)
	files, err := fs.Glob(os.DirFS("../../grafana"), "*.json")
	if err != nil || len(files) != 5 {
		t.Fatalf("dashboards: %v, %v", files, err)
	}
	ids := map[string]bool{}
	for _, file := range files {
		raw, err := os.ReadFile(filepath.Join("../../grafana", file))
		if err != nil {
			t.Fatal(err)
		}
		var d struct {
			UID    string `json:"uid"`
			Panels []struct {
				Title   string `json:"title"`
				Targets []struct {
					Expr   string `json:"expr"`
					Legend string `json:"legendFormat"`
				} `json:"targets"`
			} `json:"panels"`
		}
		if err := json.Unmarshal(raw, &d); err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if d.UID == "" || ids[d.UID] || len(d.Panels) == 0 {
			t.Errorf("%s: got the id %q and %d panels, want a unique id and at least one panel", file, d.UID, len(d.Panels))
		}
		ids[d.UID] = true
		for _, p := range d.Panels {
			for _, target := range p.Targets {
				for _, text := range check(known, target.Expr) {
					t.Errorf("%s, %q: %s", file, p.Title, text)
				}
				for _, m := range regexp.MustCompile(`{{(\w+)}}`).FindAllStringSubmatch(target.Legend, -1) {
					if !strings.Contains(target.Expr, m[1]) && m[1] != "instance" {
						t.Errorf("%s, %q: the legend uses the label %q, but the query doesn't", file, p.Title, m[1])
					}
				}
			}
			if len(p.Targets) == 0 {
				t.Errorf("%s, %q has no query", file, p.Title)
			}
		}
	}
}

// readKEDAExample returns the query of an example, and whether KEDA can remove single workers.
func readKEDAExample(t *testing.T, file string) (query string, scalesDown bool) {
	t.Helper()
	raw, err := os.ReadFile("../../keda/" + file)
	if err != nil {
		t.Fatal(err)
	}
	var o struct {
		Spec struct {
			Advanced struct {
				HPA struct {
					Behavior struct {
						ScaleDown struct {
							SelectPolicy string `yaml:"selectPolicy"`
						} `yaml:"scaleDown"`
					}
				} `yaml:"horizontalPodAutoscalerConfig"`
			}
			Triggers []struct {
				Metadata struct{ Query string }
			}
		}
	}
	if err := yaml.Unmarshal(raw, &o); err != nil || len(o.Spec.Triggers) != 1 {
		t.Fatalf("the example has %d triggers (error: %v), want one", len(o.Spec.Triggers), err)
	}
	query = o.Spec.Triggers[0].Metadata.Query
	for _, text := range check(exported(t), query) {
		t.Errorf("%s: %s", query, text)
	}
	return query, o.Spec.Advanced.HPA.Behavior.ScaleDown.SelectPolicy != "Disabled"
}

// evaluate returns the results of a query if two nodes report the given values. Each key is the beginning of a series.
func evaluate(t *testing.T, query string, values map[string]int) promql.Vector {
	t.Helper()
	var series strings.Builder
	for metric, value := range values {
		fmt.Fprintf(&series, "%sinstance=\"a\"} %d\n%[1]sinstance=\"b\"} %[2]d\n", metric, value)
	}
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 1000, Timeout: time.Minute})
	q, err := engine.NewInstantQuery(t.Context(), loadSeries(t, series.String()), nil, query, time.Unix(0, 0))
	if err != nil {
		t.Fatal(err)
	}
	defer q.Close()
	got, err := q.Exec(t.Context()).Vector()
	if err != nil {
		t.Fatal(err)
	}
	return slices.Clone(got)
}

func TestKEDAAsksForEnoughRoomForKeys(t *testing.T) {
	query, scalesDown := readKEDAExample(t, "classes.yaml")
	if scalesDown {
		t.Error("KEDA could remove a worker with HARD folders")
	}
	const ready = "limpet_ready{"
	keys := func(class, state string) string {
		return fmt.Sprintf("limpet_class_keys{class=%q,state=%q,", class, state)
	}
	for name, c := range map[string]struct {
		values map[string]int
		want   []float64
	}{
		"the class has no series": {map[string]int{ready: 1}, nil},
		"keys in all states":      {map[string]int{ready: 1, keys("chat", "busy"): 3, keys("chat", "idle"): 90, keys("chat", "waiting"): 2}, []float64{95}},
		"keys of another class":   {map[string]int{ready: 1, keys("chat", "idle"): 1, keys("room", "idle"): 500}, []float64{1}},
		"no node is ready":        {map[string]int{ready: 0, keys("chat", "idle"): 1}, nil},
	} {
		var got []float64
		for _, sample := range evaluate(t, query, c.values) {
			got = append(got, sample.F)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v keys, want %v", name, got, c.want)
		}
	}
}

func TestKEDAScalesAClassWithAResourceFromZero(t *testing.T) {
	query, _ := readKEDAExample(t, "resources.yaml")
	const ready, needed, waiting = "limpet_ready{", `limpet_class_workers_needed{class="model",`, `limpet_class_keys{class="model",state="waiting",`
	for name, c := range map[string]struct {
		values map[string]int
		want   []float64
	}{
		"the class is unknown":                     {map[string]int{ready: 1, `limpet_class_workers_needed{class="other",`: 5}, []float64{1}},
		"the workers are forgotten":                {map[string]int{ready: 1, waiting: 0}, []float64{0}},
		"the workers are forgotten, and keys wait": {map[string]int{ready: 1, waiting: 7}, []float64{1}},
		"the workers are empty":                    {map[string]int{ready: 1, needed: 0, waiting: 0}, []float64{0}},
		"workers are missing":                      {map[string]int{ready: 1, needed: 3, waiting: 7}, []float64{3}},
		"no node is ready":                         {map[string]int{ready: 0, needed: 3}, nil},
		"no node is reached":                       {map[string]int{"up{": 0}, nil},
	} {
		var got []float64
		for _, sample := range evaluate(t, query, c.values) {
			got = append(got, sample.F)
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %v workers, want %v", name, got, c.want)
		}
	}
}

// The workers have ten slots.
func TestKEDAAsksForTheRightNumberOfWorkers(t *testing.T) {
	query, scalesDown := readKEDAExample(t, "workers.yaml")
	if scalesDown {
		t.Error("KEDA could stop a worker while runs are pinned to it")
	}
	const noRoom, full = `limpet_queue_depth{workflow="train",reason="NO_ROOM_FOR_KEY",`, `limpet_queue_depth{workflow="train",reason="SLOTS_FULL",`
	const slots, used, keys = `limpet_slots{type="default",`, `limpet_slots_used{type="default",`, `limpet_sticky_keys{space="train",`
	for name, c := range map[string]struct {
		values map[string]int
		want   float64
	}{
		"nothing to do":          {map[string]int{slots: 20, used: 0, keys: 0, noRoom: 0}, 0},
		"all slots are busy":     {map[string]int{slots: 20, used: 20, full: 5, noRoom: 0}, 3},
		"a run is pinned":        {map[string]int{slots: 20, `limpet_pinned_runs{strategy="hard",worker="active",`: 1}, 1},
		"workers hold keys":      {map[string]int{slots: 20, used: 0, keys: 30}, 1},
		"keys of other workers":  {map[string]int{slots: 20, used: 0, `limpet_sticky_keys{space="chat",`: 30}, 0},
		"slots of other workers": {map[string]int{slots: 20, used: 2, keys: 2, noRoom: 1, `limpet_slots{type="durable",`: 1000}, 3},
		"a key finds no room":    {map[string]int{slots: 20, used: 2, keys: 2, noRoom: 1}, 3},
		"no room in ten workers": {map[string]int{slots: 100, used: 10, keys: 10, noRoom: 1}, 13},
	} {
		c.values["limpet_ready{"] = 1
		if got := evaluate(t, query, c.values); len(got) != 1 || math.Ceil(got[0].F/10) != c.want {
			t.Errorf("%s: got %v slots, want %v workers", name, got, c.want)
		}
	}
}
