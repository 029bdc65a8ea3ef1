package request_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestWarningsOfHTTPAnswerAreLimited(t *testing.T) {
	header := http.Header{}
	ctx := request.WithHTTPWarnings(t.Context(), header)
	for i := range 100 {
		request.Warn(ctx, nil, "repeated", fmt.Sprint(i, strings.Repeat("ä", 1000)))
	}
	got := header.Values(limpetv1.HeaderWarning)
	if all := strings.Join(got, ""); len(got) != 8 || len(all) > 8*400 || strings.Count(all, "repeated") != 1 {
		t.Errorf("got %q, want 8 different warnings of up to 400 bytes", got)
	}
}

func TestWarningsGoToTheAnswerAndTheLog(t *testing.T) {
	for _, c := range []struct{ texts, want []string }{
		{[]string{"#1", "#2", "#3", "#4"}, []string{"#1", "#2", "#3", "#4"}},
		{[]string{"#1", "#2", "#3", "#4", "#5"}, []string{"#1", "#2", "#3", "2 "}},
		{[]string{"a ~\nä"}, []string{`a ~\n\u00e4`}},
	} {
		header, log := http.Header{}, &strings.Builder{}
		request.Warn(request.WithHTTPWarnings(t.Context(), header), hclog.New(&hclog.LoggerOptions{Output: log}), c.texts...)
		transporttest.WantWarnings(t, "the answer", header.Values(limpetv1.HeaderWarning), c.want...)
		if got := strings.Count(log.String(), "[WARN]"); got != len(c.want) {
			t.Errorf("%q: got %d lines in the log, want %d", c.texts, got, len(c.want))
		}
	}
}

func TestMetadataKeysWithoutEffect(t *testing.T) {
	const onLost, missed = "limpet.on_lost", "limpet.missed"
	version := func(sticky definition.Strategy) request.MetadataUse {
		return request.MetadataUse{Version: &state.Version{Spec: definition.Spec{Sticky: sticky}}}
	}
	soft, unknown := version(definition.StrategySoft), request.MetadataUse{}
	for _, c := range []struct {
		metadata string
		use      request.MetadataUse
		want     []string
	}{
		{`{"limpet.on_lost":"fail"}`, version(definition.StrategyHard), nil},
		{`{"limpet.on_lost":"fail"}`, unknown, nil},
		{`{"limpet.on_lost":"fail","limpet.missed":"all"}`, soft, []string{missed, onLost}},
		{`{"limpet.on_lost":"fail","limpet.missed":"all","hatchet__source_step_run_id":"x"}`, soft, nil},
		{`{"limpet.on_lost":"fail","limpet.missed":"all","hatchet__event_id":"x","hatchet__event_key":"k"}`, soft, []string{missed}},
		{`{"limpet.missed":"all"}`, request.MetadataUse{IsCron: true}, nil},
		{`{"limpet.resumed":true,"limpets":1,"owner":"limpet"}`, unknown, nil},
		{`{"LIMPET_ON_LOST":"fail"}`, unknown, []string{onLost + "?"}},
		{`{"limpet.colour":"red","limpet.mised":"all"}`, unknown, []string{"limpet.colour", missed + "?"}},
	} {
		transporttest.WantWarnings(t, c.metadata, request.MetadataWarnings([]byte(c.metadata), c.use), c.want...)
	}
}

func TestLabelsWithoutEffect(t *testing.T) {
	labels := []*limpetv1.Label{{Key: "gpu"}, {Key: limpetv1.LabelIdentity}, {Key: "limpet.identiy"}, {Key: limpetv1.LabelGeneration}, {Key: "limpet.zone"}}
	transporttest.WantWarnings(t, "a worker", request.WorkerLabelWarnings(labels), limpetv1.LabelIdentity+"?", "limpet.zone")
	wishes := []*limpetv1.LabelWish{{Label: labels[0]}, {Label: labels[1], Required: true}, {Label: labels[3]}}
	transporttest.WantWarnings(t, "a run", request.DesiredLabelWarnings(wishes), limpetv1.LabelGeneration)
}
