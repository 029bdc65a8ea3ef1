package state

// checkTopics checks that topics agree with their chunks, and checks the indexes and timers of topics and producers. It
// adds both to the usage of their tenants.
func (c *checker) checkTopics(used map[TenantID]Usage) {
	s := tablesOf(c.v)
	bytes, grouped, chunks := 0, 0, 0
	references, expiring := map[TopicID]int64{}, map[TopicGroup]bool{}
	count := func(t TenantID, cost int) {
		bytes += cost
		used[t] = used[t].plus(Usage{TopicBytes: cost})
	}
	s.topics.Scan(func(id TopicID, x *Topic) bool {
		count(x.Tenant, x.Cost())
		chunks += int(x.CountMessages())
		c.checkMessages(x, references)
		c.checkTimer(Timer{TopicTimer, x.RemoveAt, string(id)})
		g, expires := x.group()
		if !expires {
			return true
		}
		grouped++
		if _, ok := s.topicsByAge.Get(topicAgeKey{g, x.OldestAt, id}); !ok {
			c.addProblem("indexes: topic %q is not in \"topicsByAge\"", id)
		}
		if !expiring[g] {
			expiring[g] = true
			c.checkTimer(Timer{MessageTimer, c.v.nextMessageExpiry(g), string(g)})
		}
		return true
	})
	s.topics.Scan(func(id TopicID, x *Topic) bool {
		_, expires := x.group()
		isKept := expires || x.References > 0
		if x.References != references[id] || isKept != (x.RemoveAt == 0) {
			c.addProblem("topic %q has %d references, counts %d, and is removed at %d", id, references[id], x.References, x.RemoveAt)
		}
		return true
	})
	s.producers.Scan(func(key string, p *Producer) bool {
		count(p.Tenant, p.Cost())
		c.checkTimer(Timer{ProducerTimer, p.Until, key})
		return true
	})
	withoutRun := 0
	s.chunks.Scan(func(_ string, x *Chunk) bool {
		if x.Run == "" {
			withoutRun++
		}
		return true
	})
	if bytes != s.topicBytes || grouped != s.topicsByAge.Len() || withoutRun != chunks {
		c.addProblem("indexes: bytes of topics %d/%d, expiring topics %d/%d, messages %d/%d (true/indexed)",
			bytes, s.topicBytes, grouped, s.topicsByAge.Len(), withoutRun, chunks)
	}
}

// checkMessages checks that the chunks of a topic have no gaps, and counts their references to uploads.
func (c *checker) checkMessages(x *Topic, references map[TopicID]int64) {
	last, bytes, uploaded := x.Removed, 0, 0
	for m := range c.v.Messages(x, 0) {
		if hasWrongOldest := last == x.Removed && m.At != x.OldestAt; m.Index != last+1 || hasWrongOldest {
			c.addProblem("topic %q has the message %d of the time %d after the message %d", x.ID, m.Index, m.At, last)
		}
		last, bytes = m.Index, bytes+MessageCost(len(m.Message))
		if !m.IsReference {
			continue
		}
		upload := UploadID(x.Tenant, string(m.Message))
		if parts, ok := c.v.Topic(upload); ok {
			uploaded += parts.Cost()
		} else {
			c.addProblem("message %d of topic %q refers to the missing upload %q", m.Index, x.ID, upload)
		}
		references[upload]++
	}
	if last != x.Last || last == x.Removed || int64(bytes) != x.MessageBytes || int64(uploaded) != x.UploadBytes {
		c.addProblem("topic %q has messages up to %d with %d bytes, and counts %+v", x.ID, last, bytes, *x)
	}
}

// checkTimer counts a timer and checks that it is set, unless its time is 0.
func (c *checker) checkTimer(t Timer) {
	if t.At == 0 {
		return
	}
	c.timers++
	if _, ok := tablesOf(c.v).timers.Get(t); !ok {
		c.addProblem("indexes: %+v is not in \"timers\"", t)
	}
}
