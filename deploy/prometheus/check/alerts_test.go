package check

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"
)

// seriesList implements [storage.SeriesSet].
type seriesList struct {
	current storage.Series
	rest    []promql.Series
}

func (l *seriesList) At() storage.Series              { return l.current }
func (*seriesList) Err() error                        { return nil }
func (*seriesList) Warnings() annotations.Annotations { return nil }

func (l *seriesList) Next() bool {
	if len(l.rest) == 0 {
		return false
	}
	l.current, l.rest = promql.NewStorageSeries(l.rest[0]), l.rest[1:]
	return true
}

// loadSeries returns a storage in memory. Prometheus's own storage for tests needs the SDKs of several clouds.
func loadSeries(t *testing.T, text string) storage.Queryable {
	t.Helper()
	var all []promql.Series
	for line := range strings.Lines(text) {
		metric, values, err := parser.NewParser(parser.Options{}).ParseSeriesDesc(strings.TrimSpace(line))
		if err != nil {
			t.Fatal(err)
		}
		s := promql.Series{Metric: metric}
		for minute, v := range values {
			if !v.Omitted {
				s.Floats = append(s.Floats, promql.FPoint{T: int64(minute) * time.Minute.Milliseconds(), F: v.Value})
			}
		}
		all = append(all, s)
	}
	selectSeries := func(_ bool, _ *storage.SelectHints, matchers ...*labels.Matcher) storage.SeriesSet {
		return &seriesList{rest: slices.DeleteFunc(slices.Clone(all), func(s promql.Series) bool {
			return slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(s.Metric.Get(m.Name)) })
		})}
	}
	return &storage.MockQueryable{MockQuerier: &storage.MockQuerier{SelectMockFunction: selectSeries}}
}

// firingAlerts returns the alerts whose conditions hold after 20 minutes, for as long as each alert requires. series
// contains a line for each series, with one value a minute, in the format of Prometheus's tests.
func firingAlerts(t *testing.T, series string) (names []string) {
	t.Helper()
	groups, errs := rulefmt.ParseFile("../rules.yaml", false, model.UTF8Validation, parser.NewParser(parser.Options{}), slog.New(slog.DiscardHandler))
	if len(errs) > 0 {
		t.Fatal(errs)
	}
	data := loadSeries(t, series)
	engine := promql.NewEngine(promql.EngineOpts{MaxSamples: 100_000, Timeout: time.Minute})
	end := time.Unix(0, 0).Add(20 * time.Minute)
	for _, g := range groups.Groups {
		for _, r := range g.Rules {
			query, err := engine.NewRangeQuery(t.Context(), data, nil, r.Expr, end.Add(-time.Duration(r.For)), end, 30*time.Second)
			if err != nil {
				t.Fatal(err)
			}
			matrix, err := query.Exec(t.Context()).Matrix()
			if err != nil {
				t.Fatalf("%s: %v", r.Alert, err)
			}
			for _, s := range matrix {
				if len(s.Floats) == int(time.Duration(r.For)/(30*time.Second))+1 {
					names = append(names, r.Alert)
				}
			}
			query.Close()
		}
	}
	return names
}

// limit returns the series of a limit of 100, as two nodes report them.
func limit(scope, name, first, second string) (series string) {
	for instance, used := range map[string]string{"a": first, "b": second} {
		labels := fmt.Sprintf(`{job="l",instance=%q,scope=%q,limit=%q}`, instance, scope, name)
		series += "limpet_limit_used" + labels + " " + used + "\nlimpet_limit_max" + labels + " 100x20\n"
	}
	return series
}

func disk(free, size string) string {
	return `limpet_disk_free_bytes{job="l",instance="a"} ` + free + "x20\n" + `limpet_disk_size_bytes{job="l",instance="a"} ` + size + "x20"
}

// diskWrites returns the histogram of a node that makes 100 writes a minute. fast counts the writes of up to 0.1 s.
func diskWrites(fast string) string {
	const bucket = `limpet_disk_write_duration_seconds_bucket{job="l",instance="a",le=`
	return bucket + `"0.1"} ` + fast + "\n" + bucket + `"0.25"} 0+100x20` + "\n" + bucket + `"+Inf"} 0+100x20`
}

// keyTraffic returns the starts and evictions of a space of sticky keys, as two nodes report them.
func keyTraffic(warm, evicted string) (series string) {
	for _, instance := range []string{"a", "b"} {
		labels := fmt.Sprintf(`{job="l",instance=%q,space="chat",`, instance)
		series += "limpet_sticky_key_starts_total" + labels + `state="warm"} ` + warm + "\n"
		series += "limpet_sticky_key_starts_total" + labels + `state="cold"} ` + evicted + "\n"
		series += "limpet_sticky_key_ends_total" + labels + `reason="evicted"} ` + evicted + "\n"
	}
	return series
}

// ofNode returns a series of the node a. labels is empty, or begins with a comma.
func ofNode(metric, labels, values string) string {
	return metric + `{job="l",instance="a"` + labels + "} " + values + "\n"
}

func longestWait(reason, values string) string {
	return ofNode("limpet_queue_oldest_wait_seconds", `,workflow="chat.say",reason="`+reason+`"`, values)
}

func TestAlertsFireWhenTheyShould(t *testing.T) {
	const (
		elections = `limpet_elections_total{job="l",instance="a"} `
		ofOther   = "\n" + `limpet_elections_total{job="l",instance="b"} `
		leases    = `limpet_lease_changes_total{job="l",instance="a",`
		losses    = `limpet_workers_lost_total{job="l",instance="a",`
		refusals  = `limpet_refusals_total{job="l",instance="a",code="EXHAUSTED"} `
		freeFails = `limpet_sticky_key_free_failures_total{job="l",instance="a",space="chat"} `
	)
	for name, c := range map[string]struct {
		series string
		want   []string
	}{
		"a limit has room":              {limit("cluster", "max-live-bytes", "79x20", "79x20"), nil},
		"a limit is near":               {limit("cluster", "max-live-bytes", "80x20", "80x20"), []string{"LimpetLimitNear"}},
		"a limit is near for a moment":  {limit("cluster", "max-live-runs", "0x19 90", "0x19 90"), nil},
		"a limit is almost reached":     {limit("cluster", "max-live-bytes", "99x20", "99x20"), []string{"LimpetLimitNear", "LimpetLimitCritical"}},
		"a tenant is at its limit":      {limit("tenant", "live-runs", "100x20", "100x20"), []string{"LimpetLimitNear"}},
		"one node is short of memory":   {limit("node", "memory-bytes", "10x20", "96x20"), []string{"LimpetLimitNear", "LimpetLimitCritical"}},
		"two nodes have many clients":   {limit("node", "max-connections", "85x20", "90x20"), []string{"LimpetLimitNear", "LimpetLimitNear"}},
		"stored keys near their limit":  {limit("cluster", "stored-bytes", "85x20", "85x20"), []string{"LimpetLimitNear"}},
		"HARD keys on a lost disk":      {`limpet_hard_keys_on_lost_disks{job="limpet",instance="a"} 3x20`, []string{"LimpetWorkerDiskLost"}},
		"a worker's disk is full":       {`limpet_full_worker_disks{job="limpet",instance="a"} 1x20`, []string{"LimpetWorkerDiskFull"}},
		"a worker's disk is cleaned":    {`limpet_full_worker_disks{job="limpet",instance="a"} 0x17 1x3`, nil},
		"a disk's worker restarts":      {`limpet_hard_keys_on_lost_disks{job="limpet",instance="a"} 0x17 3x3`, nil},
		"timers keep failing":           {`limpet_stored_timers_failing{job="limpet",instance="a"} 2x20`, []string{"LimpetTimersFail"}},
		"a timer fails for a moment":    {`limpet_stored_timers_failing{job="limpet",instance="a"} 0x17 1 1 1`, nil},
		"the disk has room":             {disk("20", "100"), nil},
		"the disk fills up":             {disk("19", "100"), []string{"LimpetDiskLow"}},
		"the disk is almost full":       {disk("4", "100"), []string{"LimpetDiskLow", "LimpetDiskNearlyFull"}},
		"the size of a disk is unknown": {disk("0", "0"), nil},
		"erasure after a start":         {`limpet_erasure_overdue{job="l",instance="a"} 0x15 1x4`, nil},
		"erasure is stuck":              {`limpet_erasure_overdue{job="l",instance="a"} 1x20`, []string{"LimpetErasureOverdue"}},
		"a few writes are slow":         {diskWrites("0+95x20"), nil},
		"the disk is slow":              {diskWrites("0+50x20"), []string{"LimpetDiskSlow"}},
		"the disk is slow for a moment": {diskWrites("0+100x18 1800 1800"), nil},
		"calls are refused all along":   {refusals + "0+10x20", []string{"LimpetWorkRefused"}},
		"a burst of calls is refused":   {refusals + "0x18 500 500", nil},
		"there are many elections":      {elections + "50+1x20", []string{"LimpetManyElections"}},
		"a new node learns the term":    {elections + "50x20" + ofOther + "_x15 0 50x4", nil},
		"an old node returns":           {elections + "50x20" + ofOther + "_x15 7 50x4", nil},
		"workers are lost":              {losses + `cause="PROCESS_EXITED"} 0x15 5x4`, []string{"LimpetLeasesLost"}},
		"workers stop":                  {leases + `lease="lost",cause="PROCESS_EXITED"} 0x15 5x4`, nil},
		"a node restarts":               {losses + `cause="SILENT"} 5x15 0x4`, nil},
		"most starts are warm":          {keyTraffic("0+80x20", "0+20x20"), nil},
		"keys are evicted often":        {keyTraffic("0+70x20", "0+30x20"), []string{"LimpetKeysEvictedOften"}},
		"a quiet space evicts keys":     {keyTraffic("0x20", "0+0.8x20"), nil},
		"a burst of keys is evicted":    {keyTraffic("0+70x20", "0x17 900x2"), nil},
		"a free run fails":              {freeFails + "0x15 1x4", []string{"LimpetFreeRunsFail"}},
		"a free run failed long ago":    {freeFails + "0 1x19", nil},

		"a disk has just refused calls": {disk("8", "100") + "\n" + ofNode("limpet_disk_refuses_calls", "", "0x19 1"), []string{"LimpetDiskLow", "LimpetDiskRefusesCalls"}},
		"a disk accepts calls again":    {ofNode("limpet_disk_refuses_calls", "", "1x19 0"), nil},
		"damage was repaired quickly":   {ofNode("limpet_repairs_total", "", "0x15 1x4"), []string{"LimpetStoredStateDamaged"}},
		"a node repairs wrong values":   {ofNode("limpet_stored_values_wrong", "", "0x19 1") + ofNode("limpet_stored_values_damaged", "", "0x19 1"), []string{"LimpetStoredStateDamaged"}},
		"damage was repaired long ago":  {ofNode("limpet_repairs_total", "", "0 1x19"), nil},
		"a repair fails once":           {ofNode("limpet_repair_failing", "", "0x19 1"), nil},
		"a repair keeps failing":        {ofNode("limpet_repair_failing", "", "0x17 1x2"), []string{"LimpetRepairFails"}},
		"an erasure fails once":         {ofNode("limpet_erasure_failing", "", "0x18 1 1"), nil},
		"erasures keep failing":         {ofNode("limpet_erasure_failing", "", "0x14 1x5"), []string{"LimpetErasureFails"}},
		"a backup has failed":           {ofNode("limpet_backup_failures_total", "", "0x19 1"), []string{"LimpetBackupFails"}},
		"no backup after a failure":     {ofNode("limpet_backup_failures_total", "", "1x20") + ofNode("limpet_backup_failing", "", "1x20") + ofNode("limpet_leader", "", "1x20"), []string{"LimpetBackupFails"}},
		"a former leader's backup":      {ofNode("limpet_backup_failing", "", "1x20") + ofNode("limpet_leader", "", "0x20") + `limpet_leader{job="l",instance="b"} 1x20`, nil},
		"an upgrade is under way":       {ofNode("limpet_upgrade_unfinished", "", "0x10 1x9"), nil},
		"an upgrade is stuck":           {ofNode("limpet_upgrade_unfinished", "", "1x20"), []string{"LimpetUpgradeUnfinished"}},
		"timers are 40 s late":          {ofNode("limpet_timer_lateness_seconds", `,class="chat"`, "0x18 40 40"), []string{"LimpetTimersLate"}},
		"timers are late for a moment":  {ofNode("limpet_timer_lateness_seconds", `,class="chat"`, "0x19 40"), nil},
		"timers are a little late":      {ofNode("limpet_timer_lateness_seconds", `,class="chat"`, "20x20"), nil},
		"a call waits for 2 minutes":    {longestWait("SLOTS_FULL", "0x18 60 120"), nil},
		"a call will soon time out":     {longestWait("SLOTS_FULL", "0x16 60+60x3"), []string{"LimpetLongWait"}},
		"a short pause":                 {longestWait("WORKFLOW_PAUSED", "0x10 60+60x9"), nil},
		"a long pause":                  {longestWait("WORKFLOW_PAUSED", "0+60x20"), []string{"LimpetLongWait"}},
		"no worker before the timeout":  {ofNode("limpet_queue_depth", `,workflow="w",reason="NO_WORKER_ALIVE"`, "0x16 1x3"), []string{"LimpetNobodyCanTakeIt"}},
	} {
		t.Run(name, func(t *testing.T) {
			if got := firingAlerts(t, c.series); !slices.Equal(got, c.want) {
				t.Errorf("the alerts %v fire, want %v", got, c.want)
			}
		})
	}
}
