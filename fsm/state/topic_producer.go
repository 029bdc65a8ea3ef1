package state

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Producer records how far a client has published to a topic, so that a repeated request isn't stored twice.
type Producer struct {
	Tenant TenantID
	Topic  TopicID
	ID     string
	// The producer's latest request had the messages from First to Next-1, by the producer's own numbers. Checksum is
	// the checksum of these messages.
	First, Next int64
	Checksum    int64
	// Until is the time at which the record is deleted.
	Until Instant
}

// Fields implements codec.Object.
func (p *Producer) Fields(c *codec.Codec) {
	codec.Name(c, 1, &p.Tenant)
	codec.Str(c, 2, &p.Topic)
	codec.Str(c, 3, &p.ID)
	codec.Num(c, 4, &p.First)
	codec.Num(c, 5, &p.Next)
	codec.Num(c, 6, &p.Checksum)
	codec.Num(c, 7, &p.Until)
}

// ProducerKey returns the key of a producer, which is also the ID of its timer.
func ProducerKey(topic TopicID, id string) string { return string(topic) + "\x00" + id }

func (p *Producer) key() string { return ProducerKey(p.Topic, p.ID) }

// Cost returns the approximate size of the record in bytes. The fields, the table and the timer each have the texts.
func (p *Producer) Cost() int { return producerOverhead + 3*(len(p.Topic)+len(p.ID)) }

// Producer returns a producer by its [ProducerKey].
//
//go:noinline
func (v View) Producer(key string) (*Producer, bool) { return tablesOf(v).producers.Get(key) }

// SetProducer stores a producer. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetProducer(p *Producer) {
	if old, had := tablesOf(s.View).producers.Set(p.key(), p); had {
		s.unindexProducer(old)
	}
	s.indexProducer(p)
}

// DeleteProducer deletes a stored producer.
//
//go:noinline
func (s *State) DeleteProducer(p *Producer) {
	tablesOf(s.View).producers.Delete(p.key())
	s.unindexProducer(p)
}

// DeleteProducersOf deletes up to limit producers of a tenant. It returns false if the tenant has none.
//
//go:noinline
func (s *State) DeleteProducersOf(t TenantID, limit int) bool {
	var found []*Producer
	tablesOf(s.View).producers.Ascend(string(t), func(key string, p *Producer) bool {
		if !strings.HasPrefix(key, string(t)) {
			return false
		}
		found = append(found, p)
		return len(found) < limit
	})
	return deleteUpTo(found, limit, s.DeleteProducer)
}

func (s *State) indexProducer(p *Producer) {
	s.addTopicBytes(p.Tenant, p.Cost())
	s.setTimer(ProducerTimer, p.Until, p.key())
}

func (s *State) unindexProducer(p *Producer) {
	s.addTopicBytes(p.Tenant, -p.Cost())
	s.stopTimer(ProducerTimer, p.Until, p.key())
}
