package fsm_test

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm"
)

// changeTopic publishes to a topic, resets it or deletes it. No script lasts until messages expire.
func (m *model) changeTopic() {
	const name = "chat"
	switch m.draw(0, 3, "topic command") {
	case 0:
		m.applyAndCompare(deleteTopic(name), func() modelAnswer {
			if m.topic == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			m.topic = nil
			return acceptedAnswer()
		}, "delete topic")
	case 1:
		m.applyAndCompare(resetChat(), func() modelAnswer { return modelAnswer{ignored: m.topic == nil} }, "reset topic")
	default:
		message := m.nextID()
		if m.oneIn(2, "upload") {
			m.applyAndCompare(uploadPart(message, 1, "large"), func() modelAnswer { return acceptedAnswer() }, "upload")
			message = "@" + message
		}
		m.applyAndCompare(publish(name, message), func() modelAnswer {
			m.topic = append(m.topic, message)
			return acceptedAnswer()
		}, "publish")
	}
	if got, want := m.readTopic(name), strings.Join(m.topic, " "); got != want {
		m.failWithScript("the topic has the messages %q, want %q", got, want)
	}
}
