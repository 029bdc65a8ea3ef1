package tracing

import (
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	resourcepb "go.opentelemetry.io/proto/otlp/resource/v1"
)

// New returns the exporter that the OTEL_ variables configure, or nil if they name neither a collector nor the exporter
// otlp, or turn traces off. The OpenTelemetry library itself reads the variables for address, headers, certificates and
// timeout. If errorText is true, traces contain the error texts of failed tasks. As the specification demands, values
// that can't be used are ignored with a warning.
func New(name, version string, errorText bool, variable func(string) string, log hclog.Logger) *Exporter {
	first := func(names ...string) string {
		for _, n := range names {
			if v := strings.TrimSpace(variable(n)); v != "" {
				return v
			}
		}
		return ""
	}
	named := first("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT") != ""
	exporters := strings.FieldsFunc(first("OTEL_TRACES_EXPORTER"), func(r rune) bool { return r == ',' || r == ' ' })
	chosen := slices.Contains(exporters, "otlp")
	if isWanted := named || chosen; !isWanted || strings.EqualFold(first("OTEL_SDK_DISABLED"), "true") {
		return nil
	}
	if len(exporters) > 0 && !chosen {
		if !slices.Contains(exporters, "none") {
			log.Warn("no traces are sent, because OTEL_TRACES_EXPORTER does not contain otlp, the only exporter that this node has", "value", strings.Join(exporters, ","))
		}
		return nil
	}
	e := &Exporter{log: log, includesErrorTexts: errorText, limits: readSpanLimits(variable)}
	var warnings [3]string
	e.client, warnings[0] = clientFor(first("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL"), named)
	e.sampler, warnings[1] = samplerFor(first("OTEL_TRACES_SAMPLER"), first("OTEL_TRACES_SAMPLER_ARG"))
	e.resource, warnings[2] = resourceFor(name, version, first("OTEL_SERVICE_NAME"), first("OTEL_RESOURCE_ATTRIBUTES"))
	for _, text := range warnings {
		if text != "" {
			log.Warn(text)
		}
	}
	return e
}

// clientFor returns the client for a protocol. hasEndpoint reports whether the environment variables contain an
// endpoint. Otherwise, the client uses the default of the specification. The options apply to a client for HTTP.
func clientFor(protocol string, hasEndpoint bool, options ...otlptracehttp.Option) (client otlptrace.Client, warning string) {
	if protocol == "grpc" {
		if !hasEndpoint {
			return otlptracegrpc.NewClient(otlptracegrpc.WithEndpointURL("http://localhost:4317")), ""
		}
		return otlptracegrpc.NewClient(), ""
	}
	if protocol != "" && protocol != "http/protobuf" {
		warning = "OTEL_EXPORTER_OTLP_PROTOCOL is " + strconv.Quote(protocol) + ": must be http/protobuf or grpc; http/protobuf is used"
	}
	if !hasEndpoint {
		options = append(options, otlptracehttp.WithEndpointURL("http://localhost:4318/v1/traces"))
	}
	return otlptracehttp.NewClient(options...), warning
}

// resourceFor describes this node. The attributes of the environment replace those that the node sets.
func resourceFor(name, version, service, attributes string) (r *resourcepb.Resource, warning string) {
	r = &resourcepb.Resource{Attributes: []*commonpb.KeyValue{stringAttribute("service.name", "limpet"), stringAttribute("service.instance.id", name), stringAttribute("service.version", version)}}
	set := func(key, value string) {
		r.Attributes = slices.DeleteFunc(r.Attributes, func(a *commonpb.KeyValue) bool { return a.GetKey() == key })
		r.Attributes = append(r.Attributes, stringAttribute(key, value))
	}
	given, err := parseAttributes(attributes)
	if err != nil {
		warning = "OTEL_RESOURCE_ATTRIBUTES is ignored: " + err.Error()
	}
	for _, a := range given {
		set(a[0], a[1])
	}
	if service != "" {
		set("service.name", service)
	}
	return r, warning
}

// parseAttributes reads pairs of the form key=value,key=value, in which some characters are percent-encoded. If one
// pair is malformed, it returns no pairs.
func parseAttributes(list string) (out [][2]string, err error) {
	for pair := range strings.SplitSeq(list, ",") {
		if strings.TrimSpace(pair) == "" {
			continue
		}
		key, value, ok := strings.Cut(pair, "=")
		if key = strings.TrimSpace(key); !ok || key == "" {
			return nil, fmt.Errorf("%q is not a pair of the form key=value", pair)
		}
		if key, err = url.PathUnescape(key); err == nil {
			value, err = url.PathUnescape(strings.TrimSpace(value))
		}
		if err != nil {
			return nil, fmt.Errorf("%q: %w", pair, err)
		}
		out = append(out, [2]string{key, value})
	}
	return out, nil
}
