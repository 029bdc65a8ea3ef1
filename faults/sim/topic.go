package sim

import (
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// addTopics makes a part of the scenarios use a topic.
func (d randomizer) addTopics(p *Plan) {
	if d.chance(0.15) {
		at := d.randomDuration(0, p.Length/2)
		p.Steps = append(p.Steps, Step{At: at, For: p.Length - at - 2*time.Second, Operation: UseTopics})
	}
}

// useTopics publishes numbered messages to a new topic for the given time, and sends some of them twice. The topic must
// then have each message once, in order. Finally, useTopics publishes an upload, and resets and deletes the topic.
func (w *world) useTopics(host string, length time.Duration) {
	name := w.uuid()
	publish := func(producer string, first int64, message *limpetv1.TopicMessage) bool {
		res, ok := w.proposeForOperator(host, history.OpPublish, &limpetv1.Command{Kind: &limpetv1.Command_PublishMessages{
			PublishMessages: &limpetv1.PublishMessages{
				TenantId: tenant, Topic: name, Producer: producer, First: first, Messages: []*limpetv1.TopicMessage{message},
			},
		}})
		if res.Refusal != nil && !isTemporaryRefusal(res.Refusal) {
			w.fail("message %d of a topic was refused: %v", first, res.Refusal)
		}
		return ok
	}
	next := int64(0)
	for end := time.Now().Add(length); time.Now().Before(end); {
		if publish("sim", next, &limpetv1.TopicMessage{Payload: []byte(strconv.FormatInt(next+1, 10))}) && w.chance(0.7) {
			next++
		}
		if sleep(w.ctx, w.drawDurationBetween(0, time.Second)) != nil {
			return
		}
	}
	view := w.observer.latest().view
	if topic, ok := view.Topic(state.PublishedTopicID(tenant, "", name)); ok {
		for c := range view.Messages(topic, 0) {
			if string(c.Message) != strconv.FormatInt(c.Index, 10) {
				w.fail("a topic has the message %s at the index %d", c.Message, c.Index)
			}
		}
	}
	upload := &limpetv1.UploadPayload{TenantId: tenant, UploadId: w.uuid(), Part: 1, Data: []byte("large")}
	if _, ok := w.proposeForOperator(host, history.OpUpload, &limpetv1.Command{Kind: &limpetv1.Command_UploadPayload{UploadPayload: upload}}); ok {
		publish("", 0, &limpetv1.TopicMessage{UploadId: upload.GetUploadId()})
	}
	w.proposeForOperator(host, history.OpResetTopic, &limpetv1.Command{Kind: &limpetv1.Command_ResetTopic{
		ResetTopic: &limpetv1.ResetTopic{TenantId: tenant, Topic: name},
	}})
	// If a message is still on its way, it creates the topic again. That does no harm.
	w.proposeForOperator(host, history.OpDeleteTopic, &limpetv1.Command{Kind: &limpetv1.Command_DeleteTopic{
		DeleteTopic: &limpetv1.DeleteTopic{TenantId: tenant, Topic: name, Actor: "sim"},
	}})
}
