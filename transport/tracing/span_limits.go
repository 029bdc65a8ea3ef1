package tracing

import (
	"strconv"
	"strings"
	"unicode/utf8"

	commonpb "go.opentelemetry.io/proto/otlp/common/v1"
	tracepb "go.opentelemetry.io/proto/otlp/trace/v1"
)

// spanLimits are the limits of the OpenTelemetry specification for attributes and events.
type spanLimits struct {
	textLength                          int // maximum length of a text, in characters; -1 for no limit
	attributes, events, eventAttributes int
}

// readSpanLimits reads the limits from the environment. It ignores values that are not numbers.
func readSpanLimits(variable func(string) string) spanLimits {
	number := func(unset int, names ...string) int {
		for _, name := range names {
			if n, err := strconv.Atoi(strings.TrimSpace(variable(name))); err == nil && n >= 0 {
				return n
			}
		}
		return unset
	}
	const most = 128 // the default of the specification
	return spanLimits{
		textLength:      number(-1, "OTEL_SPAN_ATTRIBUTE_VALUE_LENGTH_LIMIT", "OTEL_ATTRIBUTE_VALUE_LENGTH_LIMIT"),
		attributes:      number(most, "OTEL_SPAN_ATTRIBUTE_COUNT_LIMIT", "OTEL_ATTRIBUTE_COUNT_LIMIT"),
		events:          number(most, "OTEL_SPAN_EVENT_COUNT_LIMIT"),
		eventAttributes: number(most, "OTEL_EVENT_ATTRIBUTE_COUNT_LIMIT", "OTEL_ATTRIBUTE_COUNT_LIMIT"),
	}
}

// apply shortens spans to the limits.
func (l spanLimits) apply(spans []*tracepb.Span) {
	for _, s := range spans {
		s.Attributes, s.DroppedAttributesCount = l.shortenAttributes(s.GetAttributes(), l.attributes)
		if more := len(s.GetEvents()) - l.events; more > 0 {
			s.Events, s.DroppedEventsCount = s.GetEvents()[:l.events], uint32(more)
		}
		for _, e := range s.GetEvents() {
			e.Attributes, e.DroppedAttributesCount = l.shortenAttributes(e.GetAttributes(), l.eventAttributes)
		}
	}
}

func (l spanLimits) shortenAttributes(all []*commonpb.KeyValue, most int) (kept []*commonpb.KeyValue, dropped uint32) {
	if more := len(all) - most; more > 0 {
		all, dropped = all[:most], uint32(more)
	}
	for _, a := range all {
		v, ok := a.GetValue().GetValue().(*commonpb.AnyValue_StringValue)
		if ok && l.textLength >= 0 && utf8.RuneCountInString(v.StringValue) > l.textLength {
			v.StringValue = string([]rune(v.StringValue)[:l.textLength])
		}
	}
	return all, dropped
}
