package metrics

import (
	"bytes"
	"compress/gzip"
	"math"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/fsm/state"
)

// pageAge is the maximum age of the page that /metrics serves. All requests within this time get the same page, because
// callers need no token, and collecting the metrics takes about 20 ms of processor time.
const pageAge = time.Second

// VisibleNames selects the names of workflows, slot types and spaces of sticky keys that the page /metrics shows to
// callers who may not read all of them.
type VisibleNames string

const (
	// NamesNone shows no names.
	NamesNone VisibleNames = "none"
	// NamesFounding shows the names that the first tenant of the cluster uses. If the cluster has no other tenant, it
	// shows all names.
	NamesFounding VisibleNames = "founding"
	// NamesAll shows the names of all tenants.
	NamesAll VisibleNames = "all"
)

// nameFilter returns a function that reports whether the page shows a name. The kind is "workflow", "space", "class",
// "type" for slot types, or "method" for the workflow of a method.
func (n VisibleNames) nameFilter(v state.View, keys *keyCounters) func(kind, name string) bool {
	tenants := v.Tenants()
	if hasOnlyFounder := n == NamesFounding && len(tenants) <= 1; n == NamesAll || hasOnlyFounder {
		return func(string, string) bool { return true }
	}
	if n == NamesNone {
		return func(string, string) bool { return false }
	}
	founder, types := tenants[0].ID, map[string]bool{}
	founderClasses := v.Classes(founder)
	for w := range v.Workers() {
		if w.Tenant == founder {
			for _, s := range w.Slots {
				types[s.Type] = true
			}
		}
	}
	return func(kind, name string) bool {
		if kind == "type" {
			return types[name]
		}
		if kind == "space" {
			return keys.hasSeries(tenantSpace{founder, name}) || v.CountKeysOf(founder, name) > 0
		}
		if kind == "class" {
			return founderClasses.Has(name)
		}
		_, ok := v.Workflow(founder, name)
		return ok
	}
}

// pageCache collects the metrics and caches them for pageAge. Its fields gather and newNameFilter must be set before
// the first request.
type pageCache struct {
	gather func() ([]*dto.MetricFamily, error)

	mu          sync.Mutex
	collectedAt time.Time
	err         error
	// full contains all names that users have chosen. In anonymous, the names that the filter from
	// newNameFilter rejects are replaced by "other".
	full, anonymous metricSnapshot
	newNameFilter   func() func(kind, name string) bool
}

// metricSnapshot is one set of metrics, with its text in each format that was requested.
type metricSnapshot struct {
	families []*dto.MetricFamily
	encoded  map[expfmt.FormatType]*encodedText
}

// encodedText is the text of a snapshot in one format.
type encodedText struct {
	text       []byte
	familyEnds []int // for each metric, the position in text at which its part ends
	gzip       []byte
}

// get returns the metrics and their text in a format. If the cached metrics are older than pageAge, get collects new
// ones. If allNames is false, hidden names are replaced.
func (p *pageCache) get(allNames bool, format expfmt.Format, compress bool) ([]*dto.MetricFamily, *encodedText, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.collectedAt.IsZero() || time.Since(p.collectedAt) >= pageAge {
		families, err := p.gather()
		p.collectedAt, p.err = time.Now(), err
		p.full, p.anonymous = metricSnapshot{families: families}, metricSnapshot{}
	}
	if p.err != nil {
		return nil, nil, p.err
	}
	from := &p.full
	if !allNames {
		if from = &p.anonymous; from.families == nil {
			from.families = anonymize(p.full.families, p.newNameFilter())
		}
	}
	out, err := from.encode(format)
	if err == nil && compress && out.gzip == nil {
		err = out.compress()
	}
	return from.families, out, err
}

// encode returns the text in a format. It ignores how the format escapes special characters in the names of metrics,
// because Limpet's names contain none.
func (p *metricSnapshot) encode(format expfmt.Format) (*encodedText, error) {
	if e := p.encoded[format.FormatType()]; e != nil {
		return e, nil
	}
	var text bytes.Buffer
	e, to := &encodedText{}, expfmt.NewEncoder(&text, format)
	for _, f := range p.families {
		if err := to.Encode(f); err != nil {
			return nil, err
		}
		e.familyEnds = append(e.familyEnds, text.Len())
	}
	e.text = text.Bytes()
	if p.encoded == nil {
		p.encoded = map[expfmt.FormatType]*encodedText{}
	}
	p.encoded[format.FormatType()] = e
	return e, nil
}

func (e *encodedText) compress() error {
	var out bytes.Buffer
	w := gzip.NewWriter(&out)
	if _, err := w.Write(e.text); err != nil {
		return err
	}
	if err := w.Close(); err != nil {
		return err
	}
	e.gzip = out.Bytes()
	return nil
}

// selectFamilies returns the part of the text that contains the metrics with the given names.
func (e *encodedText) selectFamilies(families []*dto.MetricFamily, names []string) []byte {
	var out []byte
	begin := 0
	for i, f := range families {
		if slices.Contains(names, f.GetName()) {
			out = append(out, e.text[begin:e.familyEnds[i]]...)
		}
		begin = e.familyEnds[i]
	}
	return out
}

// Page returns the handler for /metrics. All callers share a page, which is collected at most once in pageAge. If
// mayReadAll returns false for a request, the page contains only the names of workflows, slot types and spaces that the setting
// names allows, and "other" instead of all other names. Like the handler of the Prometheus library, it supports the
// parameter name[]. Page must be called only once.
func (m *Metrics) Page(names VisibleNames, mayReadAll func(*http.Request) bool) http.Handler {
	m.pages.newNameFilter = func() func(string, string) bool {
		if m.node == nil {
			return func(string, string) bool { return true } // before the node's metrics are added, there are no names to hide
		}
		return names.nameFilter(m.node.View(), m.keys)
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		only := r.URL.Query()["name[]"]
		format := expfmt.NegotiateAccept(r.Header, expfmt.DefaultAcceptedFormats()...)
		compress := len(only) == 0 && acceptsGzip(r.Header)
		families, text, err := m.pages.get(mayReadAll(r), format, compress)
		if err != nil {
			http.Error(w, "the metrics cannot be collected: "+err.Error(), http.StatusInternalServerError)
			return
		}
		w.Header().Set("Content-Type", string(format))
		w.Header().Set("Vary", "Accept, Accept-Encoding, Authorization")
		body := text.text
		switch {
		case compress:
			w.Header().Set("Content-Encoding", "gzip")
			body = text.gzip
		case len(only) > 0:
			body = text.selectFamilies(families, only)
		}
		w.Header().Set("Content-Length", strconv.Itoa(len(body)))
		_, _ = w.Write(body) // an error means that the caller has gone
	})
}

// acceptsGzip reports whether a request accepts a compressed answer.
func acceptsGzip(h http.Header) bool {
	for coding := range strings.SplitSeq(strings.Join(h.Values("Accept-Encoding"), ","), ",") {
		name, quality, _ := strings.Cut(strings.ReplaceAll(coding, " ", ""), ";")
		if strings.EqualFold(name, "gzip") {
			return strings.Trim(strings.TrimPrefix(quality, "q="), "0.") != "" || quality == ""
		}
	}
	return false
}

// labelsChosenByUsers lists the metrics with a label whose values users choose. If the page shows "other" instead of
// several values, the function merge combines the series of these values into one.
var labelsChosenByUsers = map[string]struct { //nolint:gochecknoglobals // a table that is never changed
	label string
	merge func(a, b float64) float64
}{
	"limpet_queue_depth":               {"workflow", addValues},
	"limpet_queue_oldest_wait_seconds": {"workflow", math.Max},
	"limpet_slots":                     {"type", addValues},
	"limpet_slots_used":                {"type", addValues},

	"limpet_sticky_keys":                    {"space", addValues},
	"limpet_sticky_key_starts_total":        {"space", addValues},
	"limpet_sticky_key_ends_total":          {"space", addValues},
	"limpet_sticky_key_free_failures_total": {"space", addValues},

	"limpet_class_keys":                  {"class", addValues},
	"limpet_class_keys_needed":           {"class", addValues},
	"limpet_class_key_room":              {"class", addValues},
	"limpet_class_workers":               {"class", addValues},
	"limpet_class_workers_needed":        {"class", addValues},
	"limpet_class_resource_capacity":     {"class", addValues},
	"limpet_class_resource_held":         {"class", addValues},
	"limpet_class_resource_waiting":      {"class", addValues},
	"limpet_class_step_duration_seconds": {"class", addValues},
	"limpet_timer_lateness_seconds":      {"class", math.Max},
	"limpet_unused_steps_total":          {"method", addValues},
	"limpet_method_calls_total":          {"method", addValues},
	"limpet_method_duration_seconds":     {"method", addValues},
}

func addValues(a, b float64) float64 { return a + b }

// anonymize returns a copy of the metrics in which names that users have chosen are replaced by "other" if shown
// returns false for them. Series that have the same labels afterwards are merged.
func anonymize(families []*dto.MetricFamily, shown func(kind, name string) bool) []*dto.MetricFamily {
	out := slices.Clone(families)
	for i, f := range out {
		hide, ok := labelsChosenByUsers[f.GetName()]
		if !ok {
			continue
		}
		merged := map[string]*dto.Metric{}
		own := &dto.MetricFamily{Name: f.Name, Help: f.Help, Type: f.Type, Unit: f.Unit}
		for _, series := range f.GetMetric() {
			series = proto.CloneOf(series)
			var labels strings.Builder
			for _, l := range series.GetLabel() {
				isFixed := hide.label == "type" && l.GetValue() == defaultSlotType
				if l.GetName() == hide.label && !isFixed && !shown(hide.label, l.GetValue()) {
					l.Value = new(otherLabel)
				}
				labels.WriteString(l.GetValue())
				labels.WriteByte(0)
			}
			key := labels.String()
			if same := merged[key]; same != nil {
				mergeSeries(same, series, hide.merge)
				continue
			}
			merged[key] = series
			own.Metric = append(own.Metric, series)
		}
		out[i] = own
	}
	return out
}

// mergeSeries merges other into to. Histograms must have the same buckets, and no native buckets.
func mergeSeries(to, other *dto.Metric, merge func(a, b float64) float64) {
	switch h := to.GetHistogram(); {
	case h != nil:
		h.SampleCount = new(h.GetSampleCount() + other.GetHistogram().GetSampleCount())
		h.SampleSum = new(h.GetSampleSum() + other.GetHistogram().GetSampleSum())
		for i, b := range other.GetHistogram().GetBucket() {
			h.Bucket[i].CumulativeCount = new(h.GetBucket()[i].GetCumulativeCount() + b.GetCumulativeCount())
		}
	case to.GetCounter() != nil:
		to.Counter.Value = new(merge(to.GetCounter().GetValue(), other.GetCounter().GetValue()))
	default:
		to.Gauge.Value = new(merge(to.GetGauge().GetValue(), other.GetGauge().GetValue()))
	}
}
