package metrics

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm"
)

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
