package demo

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strconv"
	"sync"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/dev/devcluster"
	"github.com/limpet-dev/limpet/internal/host/files"
)

// chatWorkflow is the name of the workflow that answers messages, and of the space of its sticky keys.
const chatWorkflow = "demo-chat"

// ChatWorkers returns the names of the workers for [Conversations].
func ChatWorkers() []string { return []string{"chat-1", "chat-2"} }

// message is the input of a run. The messages of a conversation have numbers from 1.
type message struct {
	Chat   string `json:"chat"`
	Number int    `json:"number"`
}

// reply is the output of a run.
type reply struct {
	Worker string `json:"worker"`
	// Count is the number of messages that the worker knows of the conversation.
	Count int  `json:"count"`
	Warm  bool `json:"warm"`
}

// chatMemory is the state of a chat worker. Only a free run writes it to a file, so a conversation that moves without a
// free run loses its count.
type chatMemory struct {
	cluster *devcluster.Cluster

	mu    sync.Mutex
	chats map[string]chat
}

// chat is the state of one conversation.
type chat struct {
	fence int64
	count int
}

func newChatWorker(c *limpet.Client, d *devcluster.Cluster, name string) (*limpet.Worker, error) {
	m := &chatMemory{cluster: d, chats: map[string]chat{}}
	return limpet.NewWorker(c, name, limpet.WithWorkflows(declareChat(c, m)), limpet.WithKeySpace(chatWorkflow, limpet.KeySpace{Free: m.save}),
		limpet.WithIdentity(name), limpet.WithGeneration(rand.Text()), limpet.WithLabels(map[string]any{"demo": "true"}))
}

// declareChat returns the workflow that answers messages. For a client, m is nil.
func declareChat(c *limpet.Client, m *chatMemory) *limpet.StandaloneTask[message, reply] {
	return limpet.NewStandaloneTask(c, chatWorkflow, m.answer, limpet.WithStickyKey(chatWorkflow, "input.chat"),
		limpet.WithDescription("counts the messages of a conversation in the memory of its worker"))
}

func (m *chatMemory) answer(ctx limpet.Context, in message) (reply, error) {
	key, _ := limpet.StickyKeyOf(ctx)
	m.mu.Lock()
	defer m.mu.Unlock()
	c := m.chats[key.Key]
	if c.fence != key.Fence {
		count, err := m.load(key.Key)
		if err != nil {
			return reply{}, fmt.Errorf("load conversation %s: %w", key.Key, err)
		}
		c = chat{key.Fence, count}
	}
	if c.count != in.Number { // otherwise, the task is repeated
		c.count++
	}
	m.chats[key.Key] = c
	return reply{Worker: ctx.Worker().Name(), Count: c.count, Warm: key.State == limpet.KeyWarm}, nil
}

func (m *chatMemory) file(key string) string { return m.cluster.Path("conversation-" + key) }

// load returns the saved count of a conversation, or 0 for a new one.
func (m *chatMemory) load(key string) (int, error) {
	text, err := os.ReadFile(m.file(key))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	return strconv.Atoi(string(text))
}

func (m *chatMemory) save(_ context.Context, key limpet.FreedKey) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	c, ok := m.chats[key.Key]
	if !ok {
		return nil
	}
	if err := files.WriteAtomically(m.file(key.Key), []byte(strconv.Itoa(c.count))); err != nil {
		return fmt.Errorf("save conversation %s: %w", key.Key, err)
	}
	delete(m.chats, key.Key)
	return nil
}
