package limpet_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
)

type prompt struct{ Text string }

type loadedModel struct{ Model, Worker string }

type answer struct{ Text, Worker string }

// This worker runs the tasks of a Hard workflow, which all need the same loaded model. The token
// and the address come from the environment variables LIMPET_TOKEN and LIMPET_ADDR.
func Example() {
	c, err := limpet.New()
	if err != nil {
		fmt.Println("set LIMPET_ADDR and LIMPET_TOKEN, as `limpet dev` prints them")
		return
	}
	defer func() { _ = c.Close() }()

	chat := limpet.NewWorkflow[prompt](c, "chat", limpet.WithSticky(limpet.Hard))
	load := limpet.NewTask(chat, "load", func(ctx limpet.Context, _ prompt) (loadedModel, error) {
		return loadedModel{"llama", ctx.Worker().ID()}, nil
	})
	limpet.NewTask(chat, "reply", func(ctx limpet.Context, in prompt) (answer, error) {
		model, err := load.Output(ctx)
		if err != nil {
			return answer{}, err
		}
		if model.Worker != ctx.Worker().ID() {
			return answer{}, errors.New("the model is elsewhere")
		}
		return answer{"you said " + in.Text, ctx.Worker().ID()}, nil
	}, limpet.WithParents(load))

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	w, err := limpet.NewWorker(c, "gpu-1", limpet.WithWorkflows(chat), limpet.WithSlots(4), limpet.WithIdentity("gpu-1"), limpet.WithDrainTimeout(time.Minute))
	if err != nil {
		fmt.Println(err)
		return
	}
	if err := w.Run(ctx); err != nil { // returns after a signal, when the worker has drained
		slog.Error("the worker has ended", "error", err)
	}
}

// A task starts a child run on its own worker.
func ExampleWithRunSticky() {
	c, err := limpet.New(limpet.WithToken(token), limpet.WithEndpoints("127.0.0.1:7077", "127.0.0.1:7177"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = c.Close() }()

	child := limpet.NewStandaloneTask(c, "embed", func(ctx limpet.Context, _ prompt) (loadedModel, error) {
		return loadedModel{"llama", ctx.Worker().ID()}, nil
	}, limpet.WithSticky(limpet.Soft))
	parent := limpet.NewStandaloneTask(c, "index", func(ctx limpet.Context, in prompt) (answer, error) {
		there, err := child.Run(ctx, in, limpet.WithRunSticky(true))
		if err != nil {
			return answer{}, err
		}
		return answer{"embedded", there.Worker}, nil
	}, limpet.WithSticky(limpet.Soft), limpet.WithRetries(3))
	fmt.Println(parent.Name(), "spawns", child.Name())
	// Output: index spawns embed
}

// A run can override what happens when the worker of a Hard run is lost.
func ExampleWithOnLost() {
	c, err := limpet.New(limpet.WithToken(token), limpet.WithEndpoints("127.0.0.1:7077"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = c.Close() }()
	chat := limpet.NewWorkflow[prompt](c, "chat", limpet.WithSticky(limpet.Hard))

	ctx, cancel := context.WithCancel(context.Background())
	cancel() // cancel at once, because no node listens at this address
	_, err = chat.RunNoWait(ctx, prompt{"hello"}, limpet.WithOnLost(limpet.OnLostRepin))
	fmt.Println(errors.Is(err, context.Canceled) || err != nil)
	// Output: true
}

// All messages of a conversation go to the worker that has its history in memory. Before the conversation moves to
// another worker, Free saves it.
func ExampleWithStickyKey() {
	c, err := limpet.New(limpet.WithToken(token), limpet.WithEndpoints("127.0.0.1:7077"))
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = c.Close() }()

	type message struct{ Chat, Text string }
	type conversation struct {
		fence int64
		lines []string
	}
	var chats sync.Map // of *conversation by key

	say := limpet.NewStandaloneTask(c, "say", func(ctx limpet.Context, in message) (answer, error) {
		key, _ := limpet.StickyKeyOf(ctx)
		stored, _ := chats.Load(key.Key)
		chat, ok := stored.(*conversation)
		if !ok || chat.fence != key.Fence { // missing or stale
			chat = &conversation{fence: key.Fence} // load it from your store here
			chats.Store(key.Key, chat)
		}
		chat.lines = append(chat.lines, in.Text)
		return answer{fmt.Sprint(len(chat.lines), " messages"), ctx.Worker().ID()}, nil
	}, limpet.WithStickyKey("chat", "input.Chat"))

	_, err = limpet.NewWorker(c, "chat-1", limpet.WithWorkflows(say), limpet.WithKeySpace("chat", limpet.KeySpace{
		Max: 100, Idle: 30 * time.Minute,
		Free: func(_ context.Context, key limpet.FreedKey) error {
			chats.Delete(key.Key) // save it to your store first
			return nil
		},
	}))
	fmt.Println(say.Name(), err) // a program now calls Run of the worker
	// Output: say <nil>
}

type roomState struct{ Lines []string }

type room struct{ limpet.Stored[roomState] }

type roomPage struct {
	Lines  []string
	Cursor string
}

func (r *room) Say(ctx limpet.Context, text string) (int, error) {
	r.State.Lines = append(r.State.Lines, text)
	return len(r.State.Lines), r.Publish(ctx, text)
}

func (r *room) Open(ctx limpet.Context, _ struct{}) (roomPage, error) {
	cursor, err := r.Cursor(ctx)
	return roomPage{r.State.Lines, cursor}, err
}

// The program loads a room once, and then prints each new line. The method Say of the room calls Publish, and Open returns the
// lines together with the result of Cursor.
func ExampleClient_Watch() {
	c, err := limpet.New()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = c.Close() }()

	ctx := context.Background()
	page, err := limpet.NewCaller[struct{}, roomPage](c, "room", "open").Call(ctx, "lobby", struct{}{})
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(page.Lines)
	updates, err := c.Watch(ctx, "room", "lobby", limpet.WatchOptions{After: page.Cursor})
	if err != nil {
		fmt.Println(err)
		return
	}
	for update, err := range updates {
		if err != nil || update.Kind == limpet.UpdateReset { // after a reset, load the room again
			fmt.Println(update.Kind, err)
			return
		}
		fmt.Println(update.JSON)
	}
}

type customer struct {
	limpet.Stored[struct{ Receipts []string }]

	askModel func(ctx context.Context, text string) (cents int, _ error)
	pay      func(ctx context.Context, cents int, reference string) (receipt string, _ error)
}

// If the worker dies, the method starts again on another worker. It then gets the same amount, and doesn't pay twice.
func ExampleStep() {
	client, err := limpet.New()
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = client.Close() }()

	customers := limpet.NewClass(client, "customer", func() *customer { return &customer{ /* your model and your bank */ } }, limpet.ClassOptions{})
	limpet.NewMethod(customers, "refund", func(c *customer, ctx limpet.Context, text string) (string, error) {
		cents, err := limpet.Step(ctx, "plan", func(ctx context.Context) (int, error) { return c.askModel(ctx, text) })
		if err != nil {
			return "", err
		}
		receipt, err := limpet.Step(ctx, "pay", func(ctx context.Context) (string, error) {
			reference, err := limpet.StepID(ctx)
			if err != nil {
				return "", err
			}
			return c.pay(ctx, cents, reference)
		}, limpet.AtMostOnce())
		if interrupted, ok := errors.AsType[*limpet.StepInterruptedError](err); ok {
			return "", &limpet.AppError{Code: "unclear", Message: "ask the bank about the payment " + interrupted.ID}
		}
		if err != nil {
			return "", err
		}
		c.State.Receipts = append(c.State.Receipts, receipt) // only the method can change the state, not its steps
		return receipt, nil
	})
}
