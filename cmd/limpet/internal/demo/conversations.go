package demo

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

// conversationCount is the number of conversations.
const conversationCount = 12

// Conversations sends messages with sticky keys to the [ChatWorkers]. It checks that no message is forgotten, and that a
// conversation stays warm on its worker until this worker is replaced.
type Conversations struct {
	client *limpet.Client
	stop   context.CancelFunc
	all    sync.WaitGroup

	mu       sync.Mutex
	last     [conversationCount]reply // the latest reply of each conversation
	replaced string                   // name of the worker that conversations may leave
	moves    int
	problem  error // the first one
}

// StartConversations starts the conversations, with a pause after each reply. The caller must call Close.
func StartConversations(ctx context.Context, d *devcluster.Cluster, pause time.Duration) (*Conversations, error) {
	client, err := connect(d)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(ctx)
	c := &Conversations{client: client, stop: stop}
	task := declareChat(client, nil)
	for i := range conversationCount {
		c.all.Go(func() {
			for number := 1; ; number++ {
				r, err := task.Run(ctx, message{Chat: strconv.Itoa(i), Number: number})
				if ctx.Err() != nil || !c.record(i, r, err) {
					return
				}
				select {
				case <-ctx.Done():
					return
				case <-time.After(pause):
				}
			}
		})
	}
	return c, nil
}

// record checks and stores the result of the next message of conversation i. It returns false after any problem.
func (c *Conversations) record(i int, r reply, err error) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := c.last[i]
	hasMoved := before.Count > 0 && (r.Worker != before.Worker || !r.Warm)
	switch {
	case c.problem != nil:
	case err != nil:
		c.problem = fmt.Errorf("conversation %d: %w", i, err)
	case r.Count != before.Count+1:
		c.problem = fmt.Errorf("conversation %d has %d messages, but %s knows %d", i, before.Count+1, r.Worker, r.Count)
	case hasMoved && before.Worker != c.replaced:
		c.problem = fmt.Errorf("conversation %d did not stay warm on %s: message %d was answered by %s", i, before.Worker, r.Count, r.Worker)
	case hasMoved:
		c.moves++
	}
	c.last[i] = r
	return c.problem == nil
}

// awaitReplies waits until each conversation has got the reply to a message that was sent after the call. It returns the
// first problem of any conversation.
func (c *Conversations) awaitReplies(ctx context.Context) error {
	c.mu.Lock()
	before := c.last
	c.mu.Unlock()
	return poll(ctx, "replies in all conversations", func() (bool, error) {
		c.mu.Lock()
		defer c.mu.Unlock()
		for i, r := range c.last {
			if r.Count < before[i].Count+2 { // the first of them may have been on its way
				return false, c.problem
			}
		}
		return true, c.problem
	})
}

// replaceWorker stops the worker of the first conversation with SIGTERM, and starts a new process in its place. It
// returns the name of the worker.
func (c *Conversations) replaceWorker(ctx context.Context, d *devcluster.Cluster) (string, error) {
	c.mu.Lock()
	name := c.last[0].Worker
	c.replaced = name
	c.mu.Unlock()
	if _, err := d.End(ctx, name); err != nil {
		return "", err
	}
	err := poll(ctx, name+" to hand over its conversations", func() (bool, error) {
		return !slices.ContainsFunc(d.Members(), func(m devcluster.Member) bool { return m.Name == name && m.PID != 0 }), nil
	})
	if err != nil {
		return "", err
	}
	if _, _, err := d.Restart(ctx, name); err != nil {
		return "", err
	}
	return name, c.awaitReplies(ctx)
}

// Summary returns a line with the numbers of the conversations, and the first problem.
func (c *Conversations) Summary() (string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	messages := 0
	for _, r := range c.last {
		messages += r.Count
	}
	return fmt.Sprintf("%d conversations with %d messages: %d moved with their history, and the others stayed warm", conversationCount, messages, c.moves), c.problem
}

// Close ends the conversations, and closes the connections.
func (c *Conversations) Close() error {
	c.stop()
	c.all.Wait()
	return c.client.Close()
}
