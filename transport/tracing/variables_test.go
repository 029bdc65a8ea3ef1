package tracing

import (
	"bytes"
	"encoding/hex"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
)

// Each row sets a variable of the OpenTelemetry specification. A node must start even if a value can't be used.
func TestStandardVariablesOfOpenTelemetry(t *testing.T) {
	const endpoint = "OTEL_EXPORTER_OTLP_ENDPOINT=http://localhost:4318"
	for _, c := range []struct {
		variables []string
		on        bool
		warning   string
		resource  string // attributes that the exporter must send, among others
	}{
		{nil, false, "", ""},
		{[]string{endpoint}, true, "", "service.name=limpet"},
		{[]string{"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=http://localhost:4318/v1/traces"}, true, "", ""},
		{[]string{endpoint, "OTEL_SDK_DISABLED=True"}, false, "", ""},
		{[]string{endpoint, "OTEL_SDK_DISABLED=1"}, true, "", ""},
		{[]string{"OTEL_TRACES_EXPORTER=otlp"}, true, "", ""},
		{[]string{endpoint, "OTEL_TRACES_EXPORTER=none"}, false, "", ""},
		{[]string{endpoint, "OTEL_TRACES_EXPORTER=console, otlp"}, true, "", ""},
		{[]string{endpoint, "OTEL_TRACES_EXPORTER=zipkin"}, false, "OTEL_TRACES_EXPORTER", ""},
		{[]string{endpoint, "OTEL_EXPORTER_OTLP_PROTOCOL=grpc"}, true, "", ""},
		{[]string{endpoint, "OTEL_EXPORTER_OTLP_PROTOCOL=http/json"}, true, "OTEL_EXPORTER_OTLP_PROTOCOL", ""},
		{[]string{endpoint, "OTEL_TRACES_SAMPLER=xray"}, true, "xray", ""},
		{[]string{endpoint, "OTEL_TRACES_SAMPLER=traceidratio", "OTEL_TRACES_SAMPLER_ARG=2"}, true, "OTEL_TRACES_SAMPLER_ARG", ""},
		{[]string{endpoint, "OTEL_TRACES_SAMPLER=traceidratio", "OTEL_TRACES_SAMPLER_ARG=-0.1"}, true, "OTEL_TRACES_SAMPLER_ARG", ""},
		{[]string{endpoint, "OTEL_TRACES_SAMPLER=traceidratio", "OTEL_TRACES_SAMPLER_ARG=NaN"}, true, "OTEL_TRACES_SAMPLER_ARG", ""},
		{[]string{endpoint, "OTEL_TRACES_SAMPLER=traceidratio", "OTEL_TRACES_SAMPLER_ARG=half"}, true, "OTEL_TRACES_SAMPLER_ARG", ""},
		{[]string{endpoint, "OTEL_EXPORTER_OTLP_TRACES_PROTOCOL=http/protobuf", "OTEL_EXPORTER_OTLP_PROTOCOL=http/json"}, true, "", ""},
		{[]string{endpoint, "OTEL_RESOURCE_ATTRIBUTES= a%20b = c ,,d="}, true, "", "service.version=v1,a b=c,d="},
		{[]string{endpoint, "OTEL_RESOURCE_ATTRIBUTES==b"}, true, "OTEL_RESOURCE_ATTRIBUTES", ""},
		{[]string{endpoint, "OTEL_RESOURCE_ATTRIBUTES=a=%zz"}, true, "OTEL_RESOURCE_ATTRIBUTES", ""},
		{[]string{endpoint, "OTEL_SERVICE_NAME=queue"}, true, "", "service.name=queue"},
		{[]string{endpoint, "OTEL_RESOURCE_ATTRIBUTES=service.name=a,deployment.environment.name=prod%2Ceu"}, true, "", "service.name=a,deployment.environment.name=prod,eu"},
		{[]string{endpoint, "OTEL_SERVICE_NAME=queue", "OTEL_RESOURCE_ATTRIBUTES=service.name=a,service.instance.id=b"}, true, "", "service.instance.id=b,service.name=queue"},
		{[]string{endpoint, "OTEL_RESOURCE_ATTRIBUTES=a=b,c"}, true, "OTEL_RESOURCE_ATTRIBUTES", "service.name=limpet"},
	} {
		var log bytes.Buffer
		e := New("node", "v1", false, func(name string) string {
			i := slices.IndexFunc(c.variables, func(v string) bool { return strings.HasPrefix(v, name+"=") })
			if i < 0 {
				return ""
			}
			return c.variables[i][len(name)+1:]
		}, hclog.New(&hclog.LoggerOptions{Output: &log}))
		if (e != nil) != c.on || (log.Len() > 0) != (c.warning != "") || !strings.Contains(log.String(), c.warning) {
			t.Errorf("%q: on %t, log %s", c.variables, e != nil, &log)
		}
		if e == nil {
			continue
		}
		var got []string
		for _, a := range e.resource.GetAttributes() {
			got = append(got, a.GetKey()+"="+a.GetValue().GetStringValue())
		}
		if !strings.Contains(strings.Join(got, ","), c.resource) {
			t.Errorf("%q: the resource is %q", c.variables, got)
		}
	}
}

func TestSamplersOfOpenTelemetry(t *testing.T) {
	id := func(last string) []byte {
		raw, err := hex.DecodeString("000000000000000000000000" + last)
		if err != nil {
			t.Fatal(err)
		}
		return raw
	}
	first, last := traceOrigin{trace: id("00000000")}, traceOrigin{trace: id("ffffffff")}
	recorded, muted := traceOrigin{trace: id("ffffffff"), isRemote: true}, traceOrigin{trace: id("00000000"), isRemote: true, isUnsampled: true}
	for _, c := range []struct {
		name, arg                    string
		first, last, recorded, muted bool
	}{
		{"", "", true, true, true, false},
		{"parentbased_always_on", "", true, true, true, false},
		{"parentbased_always_off", "", false, false, true, false},
		{"parentbased_traceidratio", "0.5", true, false, true, false},
		{"always_on", "", true, true, true, true},
		{"always_off", "", false, false, false, false},
		{"traceidratio", "0.5", true, false, false, true},
		{"traceidratio", "0", false, false, false, false},
		{"traceidratio", "1", true, true, true, true},
		{"traceidratio", "", true, true, true, true},
	} {
		s, warning := samplerFor(c.name, c.arg)
		if got, want := [4]bool{s.shouldSend(first), s.shouldSend(last), s.shouldSend(recorded), s.shouldSend(muted)}, [4]bool{c.first, c.last, c.recorded, c.muted}; got != want || warning != "" {
			t.Errorf("%s %s sends %v, want %v; %s", c.name, c.arg, got, want, warning)
		}
	}
}

func TestLimitsOfOpenTelemetry(t *testing.T) {
	for _, c := range []struct {
		variable, value        string
		attributes, events     int
		eventAttributes, chars int
	}{
		{"", "", 2, 2, 2, 5},
		{"OTEL_ATTRIBUTE_COUNT_LIMIT", "1", 1, 2, 1, 5},
		{"OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "1", 1, 2, 2, 5},
		{"OTEL_SPAN_EVENT_COUNT_LIMIT", "1", 2, 1, 2, 5},
		{"OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT", "0", 2, 2, 0, 5},
		{"OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT", "3", 2, 2, 2, 3},
		{"OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "4", 2, 2, 2, 4},
		{"OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "many", 2, 2, 2, 5},
	} {
		attributes := func() []*commonpb.KeyValue {
			return []*commonpb.KeyValue{stringAttribute("a", "ééééé"), stringAttribute("b", "ééééé")}
		}
		s := &tracepb.Span{Attributes: attributes(), Events: []*tracepb.Span_Event{{Attributes: attributes()}, {Attributes: attributes()}}}
		readSpanLimits(func(name string) string {
			if name == c.variable {
				return c.value
			}
			return ""
		}).apply([]*tracepb.Span{{}, s})
		if len(s.GetAttributes()) != c.attributes || len(s.GetEvents()) != c.events || len(s.GetEvents()[c.events-1].GetAttributes()) != c.eventAttributes || s.GetAttributes()[c.attributes-1].GetValue().GetStringValue() != strings.Repeat("é", c.chars) {
			t.Errorf("%s=%s: %v", c.variable, c.value, s)
		}
	}
}
