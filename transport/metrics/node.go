package metrics

import (
	"context"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Node contains the methods of a node that are called for each collection of the metrics.
type Node interface {
	ValueSource

	View() state.View
	Ready() (ok bool, reason string)
	Load() clusterapi.Load
	Standing() clusterapi.Standing
	// Wall returns the time of the leader's clock.
	Wall() time.Time
	WorkerGossip() clusterapi.WorkerGossip
	HistoryStats() clusterapi.HistoryStats
	DiskHealth() clusterapi.DiskHealth
	DiskSpace() (free, size uint64)
	Storage() *limpetv1.NodeStorage
	Ports() clusterapi.Ports
	Limits() []fsm.LimitUse
}

// AddNodeMetrics adds the metrics of the node, of the connections to its ports, and of its process. It must be called only once.
func (m *Metrics) AddNodeMetrics(node Node, conns *netlimit.Pool) {
	m.node = node
	m.registry.MustRegister(&nodeCollector{node: node, conns: conns, dueTimers: DueTimerReader{Source: node}}, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
}

// nodeCollector implements [prometheus.Collector]. It reads each source only once for a collection, so that figures
// from the same source are consistent.
type nodeCollector struct {
	node          Node
	conns         *netlimit.Pool
	workloadStats workloadStatsCache
	dueTimers     DueTimerReader
}

// Describe implements [prometheus.Collector].
func (w *nodeCollector) Describe(to chan<- *prometheus.Desc) { prometheus.DescribeByCollect(w, to) }

// Collect implements [prometheus.Collector].
func (w *nodeCollector) Collect(to chan<- prometheus.Metric) {
	p := metricSink(to)
	view := w.node.View()
	p.addState(view)
	ready, _ := w.node.Ready()
	census := w.workloadStats.get(func() *workloadStats {
		current := view
		if ready { // the old state of a node without a leader has timers that have fired long ago
			current = view.AtWall(w.node.Wall())
		}
		return collectWorkloadStats(current, "", w.dueTimers.Find(context.Background(), current, ""))
	})
	p.addQueue(census, view.WorkflowNames(maxNames), w.node.Wall())
	p.addSlotsAndPins(census)
	p.addKeys(census)
	p.addRooms(census)
	p.addLateness(census)
	p.addLeader(w.node.Load().Leads, w.node.Standing().Term)
	p.addGauge("limpet_ready", "1 if this node can serve, otherwise 0.", boolValue(ready))
	p.addLoad(w.node.Load())
	p.addGossip(w.node.WorkerGossip())
	p.addHistory(w.node.HistoryStats())
	p.addDisk(w.node.DiskHealth())
	free, size := w.node.DiskSpace()
	p.addGauge("limpet_disk_free_bytes", "Free space in the file system of the data directory; 0 if unknown.", float64(free))
	p.addGauge("limpet_disk_size_bytes", "Size of the file system of the data directory; 0 if unknown.", float64(size))
	p.addStorage(w.node.Storage())
	p.addLimits(slices.Concat(fsm.ClusterLimits(view), fsm.TenantLimits(view, w.node.Wall().UnixNano(), view.Tenants()...), w.node.Limits()))
	p.addConnections(w.conns.Counts())
	p.addCertificate(w.node.Ports())
}

// metricSink receives the metrics that one collection produces.
type metricSink chan<- prometheus.Metric

// labeledValue is a series of a metric that has one label.
type labeledValue struct {
	label string
	value float64
}

func (p metricSink) addGauge(name, help string, value float64) {
	p <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.GaugeValue, value)
}

func (p metricSink) addCounter(name, help string, value float64) {
	p <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, nil, nil), prometheus.CounterValue, value)
}

func (p metricSink) addLabeledValues(kind prometheus.ValueType, name, help, label string, parts ...labeledValue) {
	desc := prometheus.NewDesc(name, help, []string{label}, nil)
	for _, s := range parts {
		p <- prometheus.MustNewConstMetric(desc, kind, s.value, s.label)
	}
}

func boolValue(yes bool) float64 {
	if yes {
		return 1
	}
	return 0
}

// workerCounts contains the numbers of workers by the state of their lease, and by their status.
type workerCounts struct {
	byLease  map[state.LeaseState]int
	byStatus map[state.WorkerStatus]int
}

func newWorkerCounts() workerCounts {
	return workerCounts{map[state.LeaseState]int{}, map[state.WorkerStatus]int{}}
}

func (n workerCounts) add(w *state.Worker) {
	n.byLease[w.Lease.State]++
	n.byStatus[w.Status()]++
}

// addWorkers adds two metrics that each count all workers. Stopped and drained workers have a lost lease.
func (p metricSink) addWorkers(n workerCounts) {
	var leases, statuses []labeledValue
	for _, lease := range []state.LeaseState{state.LeaseLive, state.LeaseSuspect, state.LeaseLost} {
		leases = append(leases, labeledValue{lease.String(), float64(n.byLease[lease])})
	}
	for _, status := range state.WorkerStatuses() {
		statuses = append(statuses, labeledValue{string(status), float64(n.byStatus[status])})
	}
	p.addLabeledValues(prometheus.GaugeValue, "limpet_workers", "Registered workers by the state of their lease.", "lease", leases...)
	p.addLabeledValues(prometheus.GaugeValue, "limpet_workers_by_status", "Registered workers by status: live, suspect, drained, stopped or lost.", "status", statuses...)
}

// addState adds the figures of the replicated state. They are the same on all nodes that have applied the same entries.
func (p metricSink) addState(view state.View) {
	counts := view.Counts()
	p.addGauge("limpet_fsm_seq", "Commands that this node has applied to its state.", float64(view.Seq()))
	p.addGauge("limpet_live_runs", "Unfinished runs.", float64(counts.LiveRuns))
	p.addGauge("limpet_runs", "Runs in memory, including finished runs.", float64(counts.Runs))
	p.addLabeledValues(prometheus.GaugeValue, "limpet_task_runs",
		"Task runs by state: queued (waiting for a worker), parked (waiting for the worker of their pinned run) or held (assigned to a worker).", "state",
		labeledValue{"held", float64(counts.Held)}, labeledValue{"parked", float64(counts.Parked)}, labeledValue{"queued", float64(counts.Queued)})
	workers := newWorkerCounts()
	for w := range view.Workers() {
		workers.add(w)
	}
	p.addWorkers(workers)
	p.addGauge("limpet_pins", "Unfinished runs that are pinned to a worker.", float64(counts.Pins))
	stored := view.StoredTotal()
	p.addGauge("limpet_stored_keys", "Keys of stored classes that have state or timers.", float64(stored.Keys))
	p.addGauge("limpet_parked_keys", "Stored keys that are only on the disk, because nobody uses them.", float64(stored.ParkedKeys))
	p.addGauge("limpet_stored_bytes", "Size of the stored keys, on disk and in memory.", float64(stored.Bytes))
	p.addGauge("limpet_stored_timers", "Timers of stored keys whose call has not committed.", float64(stored.Timers))
	p.addGauge("limpet_stored_timers_failing", "Timers of stored keys whose call has failed or could not start.", float64(stored.FailingTimers))
	p.addGauge("limpet_disk_refuses_calls", "1 while calls that add stored state fail because the disk of any node is nearly full, otherwise 0.", boolValue(view.Settings().IsDiskNearlyFull))
	p.addGauge("limpet_upgrade_unfinished", "1 while the cluster refuses features of this node's release, otherwise 0.", boolValue(view.ClusterID() != "" && view.Level() < state.NewestLevel))
	p.addGauge("limpet_deadlines", "Timeouts and other timers that are set.", float64(counts.Timers))
	p.addGauge("limpet_open_conditions", "Task conditions that the leader has not evaluated yet.", float64(counts.Cases))
	p.addLabeledValues(prometheus.GaugeValue, "limpet_registered_bytes",
		"Total size of workflow definitions and worker registrations.", "kind",
		labeledValue{"definitions", float64(counts.Definitions)}, labeledValue{"workers", float64(counts.Registrations)})
	p.addLabeledValues(prometheus.GaugeValue, "limpet_registered_bytes_max", "Limits of limpet_registered_bytes.", "kind",
		labeledValue{"definitions", fsm.MaxDefinitions}, labeledValue{"workers", fsm.MaxRegistrations})
}

func (p metricSink) addLeader(leads bool, term uint64) {
	p.addGauge("limpet_leader", "1 if this node is the leader, otherwise 0.", boolValue(leads))
	p.addCounter("limpet_elections_total", "Leader elections since the cluster was formed (the Raft term).", float64(term))
}

func (p metricSink) addLoad(l clusterapi.Load) {
	p.addGauge("limpet_saturated", "1 while the leader accepts new runs only as fast as others finish, otherwise 0.", boolValue(l.Saturated))
	p.addCounter("limpet_saturation_refusals_total", "Runs (on the leader) or calls (on other nodes) that were rejected while limpet_saturated was 1.", float64(l.Refused))
	p.addCounter("limpet_repeated_commands_total", "Commands that this node sent to the leader again, because it got no result in time.", float64(l.Repeats))
}

func (p metricSink) addGossip(g clusterapi.WorkerGossip) {
	p.addLabeledValues(prometheus.GaugeValue, "limpet_gossip_workers", "Worker processes in gossip by state.", "state",
		labeledValue{"alive", float64(g.Alive)}, labeledValue{"dead", float64(g.Dead)}, labeledValue{"left", float64(g.Left)})
	p.addCounter("limpet_gossip_worker_deaths_total",
		"Number of times that gossip reported a worker process as dead.", float64(g.Deaths))
	p.addLabeledValues(prometheus.CounterValue, "limpet_probes_total",
		"Workers that the leader probed because they seemed dead, by result.", "verdict",
		labeledValue{"alive", float64(g.ProbedAlive)}, labeledValue{"gone", float64(g.ProbedGone)}, labeledValue{"unsure", float64(g.ProbedUnsure)})
}

func (p metricSink) addHistory(h clusterapi.HistoryStats) {
	p.addGauge("limpet_history_files", "Files in the history of finished runs.", float64(h.Files))
	p.addGauge("limpet_history_bytes", "Size of the history of finished runs.", float64(h.Bytes))
	p.addGauge("limpet_history_waiting", "Finished runs that wait to be written to the history.", float64(h.Waiting))
	p.addCounter("limpet_history_dropped_total", "Finished runs that are missing in this node's history, because they could not be written.", float64(h.Dropped))
	p.addCounter("limpet_history_write_failures_total", "Failed writes to the history, which the node repeats.", float64(h.Failed))
	p.addCounter("limpet_history_copied_total", "Finished runs that this node has copied from the histories of other nodes.", float64(h.Copied))
	p.addCounter("limpet_history_copy_failures_total", "Failed attempts to copy the history of a reachable node, which the node repeats.", float64(h.FailedCopies))
	p.addGauge("limpet_history_incomplete", "1 while this node's history may lack runs that other nodes have.", boolValue(h.IsIncomplete))
	p.addGauge("limpet_history_unindexed_files", "Files in the history whose index is still being built.", float64(h.UnindexedFiles))
}

func (p metricSink) addDisk(d clusterapi.DiskHealth) {
	p.addCounter("limpet_disk_writes_total", "Writes to the Raft log.", float64(d.Writes))
	p.addCounter("limpet_disk_write_failures_total",
		"Writes to the Raft log that failed or were too slow.", float64(d.Failures))
	p.addCounter("limpet_disk_write_stalls_total", "Writes to the Raft log that were too slow.", float64(d.Stalls))
}

func (p metricSink) addStorage(s *limpetv1.NodeStorage) {
	p.addGauge("limpet_stored_disk_bytes", "Size of the files with the current values of stored keys.", float64(s.GetDiskBytes()))
	p.addGauge("limpet_stored_transfer_remaining_bytes", "Stored state that this node has yet to receive in a running transfer or restore.", float64(s.GetExpectedBytes()-s.GetReceivedBytes()))
	p.addGauge("limpet_stored_values_wrong", "1 while this node has damaged or missing stored values, otherwise 0.", boolValue(s.GetHasWrongValues()))
	p.addGauge("limpet_stored_values_damaged", "1 until this node has repaired damaged or missing files with stored values, otherwise 0.", boolValue(s.GetDamage() != ""))
	p.addCounter("limpet_repairs_total", "Repairs of damaged or missing files with stored values that this node has finished.", float64(s.GetRepairs()))
	p.addGauge("limpet_repair_failing", "1 if this node's latest try to repair its stored values has failed, otherwise 0.", boolValue(s.GetRepairProblem() != ""))
	p.addGauge("limpet_erasure_failing", "1 if this node's latest erasure has failed or can't begin, otherwise 0.", boolValue(s.GetErasureProblem() != ""))
	p.addGauge("limpet_backup_failing", "1 if this node's latest automatic backup has failed, otherwise 0.", boolValue(s.GetBackupProblem() != ""))
	p.addGauge("limpet_erased_until_seconds", "Unix time before which all deleted state has left the files of this node; 0 if unknown.", float64(s.GetErasedUntilMs()/1000))
	p.addGauge("limpet_erasure_overdue", "1 if the files of this node may contain state that was deleted more than erase-within ago, otherwise 0.", boolValue(s.GetIsErasureOverdue()))
}

func (p metricSink) addConnections(c netlimit.Counts) {
	p.addLabeledValues(prometheus.GaugeValue, "limpet_connections", "Open connections to the gRPC and HTTP ports, with (yes) and without (no) a valid token.", "token",
		labeledValue{"no", float64(c.Unauthenticated)}, labeledValue{"yes", float64(c.Open - c.Unauthenticated)})
	p.addGauge("limpet_connections_limit", "Maximum number of connections to the gRPC and HTTP ports.", float64(c.Limit))
	p.addCounter("limpet_connections_displaced_total", "Connections without a valid token that were closed to make room for others.", float64(c.Displaced))
	p.addCounter("limpet_connections_refused_total", "Connections that were rejected or closed because the limit was reached.", float64(c.Refused))
}

func (p metricSink) addCertificate(ports clusterapi.Ports) {
	ends := 0.0
	if !ports.CertificateEnds.IsZero() {
		ends = float64(ports.CertificateEnds.Unix())
	}
	p.addGauge("limpet_tls_certificate_expiry_seconds", "Unix time when the TLS certificate of this node expires; 0 without TLS.", ends)
}

// addLimits adds the use of the limits at which work is refused. If several tenants have the same limit, it adds only
// the tenant that is closest to it. So the number of series doesn't grow with the tenants, and no name is shown.
func (p metricSink) addLimits(uses []fsm.LimitUse) {
	labels := []string{"limit", "scope"}
	used := prometheus.NewDesc("limpet_limit_used", "Use of a limit of the cluster, of this node, or of the tenant that is closest to it.", labels, nil)
	most := prometheus.NewDesc("limpet_limit_max", "Value of limpet_limit_used above which work is refused.", labels, nil)
	for _, u := range fsm.ClosestToLimits(uses, 1) {
		p <- prometheus.MustNewConstMetric(used, prometheus.GaugeValue, float64(u.Used), u.Name, u.Scope())
		p <- prometheus.MustNewConstMetric(most, prometheus.GaugeValue, float64(u.Max), u.Name, u.Scope())
	}
}
