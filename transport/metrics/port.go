package metrics

import "github.com/prometheus/client_golang/prometheus"

// PortOutcome is the way in which a request for a port was answered.
type PortOutcome uint8

// The outcomes. Only PortAnswered means an answer of the server, with any status.
const (
	PortAnswered PortOutcome = iota
	PortRefused
	PortNotFound
	PortTooMany
	PortUnavailable
	PortLoadFailed
	PortServerFailed
	PortCut
	PortCancelled
	portOutcomes
)

// String returns the label of the outcome.
func (o PortOutcome) String() string {
	return [portOutcomes]string{"answered", "refused", "not_found", "too_many", "unavailable", "load_failed", "server_failed", "cut", "cancelled"}[o]
}

// Ports contains the metrics of the requests for the ports of instances. Only the node that a caller has reached counts a request.
type Ports struct {
	// Connections is the number of open requests and WebSockets, and Tunnels the number of workers' tunnels.
	Connections, Tunnels prometheus.Gauge
	// BytesIn counts the bytes to servers, and BytesOut the bytes from servers.
	BytesIn, BytesOut prometheus.Counter
	// Loads counts the calls that requests have started. Cuts counts the answers and WebSockets that the node has ended.
	Loads, Cuts prometheus.Counter

	requests [portOutcomes]prometheus.Counter
}

func (m *Metrics) newPorts() *Ports {
	bytes := m.newCounterVec("limpet_port_bytes_total", "Bytes forwarded to the ports of instances (in) and from them (out).", "direction")
	p := &Ports{
		Connections: m.factory.NewGauge(prometheus.GaugeOpts{Name: "limpet_port_connections", Help: "Open requests and WebSockets for the ports of instances."}),
		Tunnels:     m.factory.NewGauge(prometheus.GaugeOpts{Name: "limpet_port_tunnels", Help: "Open tunnels of workers."}),
		BytesIn:     bytes.WithLabelValues("in"), BytesOut: bytes.WithLabelValues("out"),
		Loads: m.newCounter("limpet_port_loads_total", "Calls started to load an instance for a request."),
		Cuts:  m.newCounter("limpet_port_cuts_total", "Open answers and WebSockets that the node has ended."),
	}
	requests := m.newCounterVec("limpet_port_requests_total", "Requests for the ports of instances by outcome.", "outcome")
	for o := range portOutcomes {
		p.requests[o] = requests.WithLabelValues(o.String())
	}
	return p
}

// CountRequest counts a request when its answer begins.
func (p *Ports) CountRequest(o PortOutcome) { p.requests[o].Inc() }
