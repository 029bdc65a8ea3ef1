package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
)

const (
	cartClass   = "cart"
	secretClass = "secret" // its calls are not recorded
	filesClass  = "files"
	modelClass  = "model" // its keys begin with their amounts
	// diskName is the directory of the workers' disk, beside the data directories. fileName is the file in each folder.
	diskName, fileName = "disk", "text"
	// heldMethod is paused, so the call of its timer stays unfinished.
	heldMethod = "held"
	// sharedKey gets calls in all rounds.
	sharedKey = "all/rounds"

	importedCallID = "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"
)

// chat is a class whose state is only in memory.
type chat struct {
	limpet.Instance

	count int
}

type cartState struct {
	Lines  []string       `json:"lines"`
	Counts map[string]int `json:"counts"`
	Photo  []byte         `json:"photo"`
	Rings  int            `json:"rings"`
}

type cart struct {
	limpet.Stored[cartState]

	Log limpet.StoredList[string] `json:"log"`
}

type files struct {
	limpet.Stored[cartState]

	Folder limpet.Folder `sticky:"HARD"`
	Web    limpet.Port
}

// model is stored, because the identity of its worker would otherwise keep a key there after a failed load.
type model struct {
	limpet.Stored[cartState]

	GPU limpet.Resource
}

func (m *model) Load(limpet.Context) error {
	if strings.Contains(m.Key, "broken") {
		return errors.New("no weights")
	}
	return nil
}

// classes has the methods of the recording's classes.
type classes struct {
	all []limpet.AnyClass

	say                        *limpet.Method[string, int]
	add, ring, held, hold, pay *limpet.Method[string, int]
	stall, owe, order          *limpet.Method[string, int]
	countRings, clear, whisper *limpet.Method[string, int]
	write, predict             *limpet.Method[string, int]
}

func newClasses(sdk *limpet.Client) (c classes) {
	chats := limpet.NewClass(sdk, "chat", func() *chat { return &chat{} }, limpet.ClassOptions{Idle: 24 * time.Hour, NeverEvict: true, MaxKeys: 100})
	c.say = limpet.NewMethod(chats, "say", func(x *chat, ctx limpet.Context, text string) (int, error) {
		x.count++
		return x.count, errors.Join(ctx.Stream([]byte(text)), limpet.StreamValue(ctx, message{Text: text}))
	})

	carts := limpet.NewClass(sdk, cartClass, func() *cart { return &cart{} }, limpet.ClassOptions{Idle: 24 * time.Hour, Version: 3})
	c.ring = limpet.NewMethod(carts, "ring", func(x *cart, _ limpet.Context, _ string) (int, error) {
		x.State.Rings++
		return x.State.Rings, nil
	})
	c.add = limpet.NewMethod(carts, "add", func(x *cart, ctx limpet.Context, line string) (int, error) {
		x.State.Lines, x.State.Counts, x.State.Photo = append(x.State.Lines, line), map[string]int{line: 1}, []byte{0, 255}
		_, _, cutErr := x.Log.Pop(ctx)
		return len(x.State.Lines), errors.Join(cutErr, x.Log.Append(ctx, line, "the next call cuts this item"),
			x.Publish(ctx, line), c.ring.SetTimer(ctx, "soon", time.Millisecond, line), c.ring.SetTimer(ctx, "later "+line, distant, line))
	})
	c.held = limpet.NewMethod(carts, heldMethod, func(*cart, limpet.Context, string) (int, error) { return 0, nil })
	c.hold = limpet.NewMethod(carts, "hold", func(_ *cart, ctx limpet.Context, text string) (int, error) {
		return 0, c.held.SetTimer(ctx, "due", time.Millisecond, text)
	})
	c.pay = limpet.NewMethod(carts, "pay", func(_ *cart, ctx limpet.Context, text string) (int, error) {
		price, err := limpet.Step(ctx, "price", func(step context.Context) (int, error) {
			return limpet.Step(step, "count", func(inner context.Context) (int, error) { return len(text), limpet.StreamValue(inner, text) })
		})
		if err != nil {
			return 0, err
		}
		return limpet.Step(ctx, "charge", func(context.Context) (int, error) {
			return price, &limpet.AppError{Code: "sold_out", Message: "no lamps"}
		}, limpet.AtMostOnce())
	}, limpet.WithAtMostOnce())
	collect := limpet.NewMethod(carts, "collect", func(_ *cart, ctx limpet.Context, text string) (int, error) {
		_, postErr := limpet.Step(ctx, "post", func(context.Context) (float64, error) { return math.NaN(), nil })
		_, chargeErr := limpet.Step(ctx, "charge", func(step context.Context) (int, error) {
			_, err := c.whisper.Call(step, "collected", text)
			return 0, errors.Join(err, errors.New("no receipt"))
		})
		return 0, limpet.RetryAfter(fmt.Errorf("not collected: %v, %v", postErr, chargeErr), 24*time.Hour) //nolint:errorlint // the pause must apply
	}, limpet.WithTimerOnly())
	c.owe = limpet.NewMethod(carts, "owe", func(_ *cart, ctx limpet.Context, text string) (int, error) {
		return 0, collect.SetTimer(ctx, "collect", 0, text)
	})
	refund := limpet.NewMethod(carts, "refund", func(_ *cart, ctx limpet.Context, _ string) (int, error) {
		_, cardErr := limpet.Step(ctx, "card", func(context.Context) (int, error) { return 0, errors.New("declined") })
		_, walletErr := limpet.Step(ctx, "wallet", func(context.Context) (int, error) { return 1, nil })
		return 0, errors.Join(cardErr, walletErr)
	})
	c.order = limpet.NewMethod(carts, "order", func(x *cart, ctx limpet.Context, text string) (int, error) {
		return refund.Call(ctx, "for "+x.Key, text)
	}, limpet.WithRetries(1))
	c.stall = limpet.NewMethod(carts, "stall", func(_ *cart, ctx limpet.Context, _ string) (int, error) {
		<-ctx.Done()
		return 0, ctx.Err()
	}, limpet.WithAtMostOnce(), limpet.WithExecutionTimeout(time.Second))
	c.countRings = limpet.NewMethod(carts, "count-rings", func(x *cart, ctx limpet.Context, _ string) (int, error) {
		state, err := x.CopyState(ctx)
		if err != nil {
			return 0, err
		}
		return state.Rings, nil
	}, limpet.WithShared())
	c.clear = limpet.NewMethod(carts, "clear", func(x *cart, ctx limpet.Context, _ string) (int, error) { return 0, x.Destroy(ctx) })

	secrets := limpet.NewClass(sdk, secretClass, func() *cart { return &cart{} }, limpet.ClassOptions{Idle: 24 * time.Hour, Keep: distant, Unrecorded: true})
	c.whisper = limpet.NewMethod(secrets, "whisper", func(x *cart, _ limpet.Context, line string) (int, error) {
		x.State.Lines = append(x.State.Lines, line)
		return len(x.State.Lines), nil
	})

	folders := limpet.NewClass(sdk, filesClass, func() *files { return &files{} }, limpet.ClassOptions{Idle: 24 * time.Hour})
	c.write = limpet.NewMethod(folders, "write", func(x *files, _ limpet.Context, text string) (int, error) {
		return 0, os.WriteFile(filepath.Join(x.Folder.Path(), fileName), []byte(text), 0o600)
	})

	models := limpet.NewClass(sdk, modelClass, func() *model { return &model{} }, limpet.ClassOptions{Idle: 24 * time.Hour})
	models.SetAmount(func(_ limpet.Context, key string) (float64, error) {
		amount, _, _ := strings.Cut(key, "-")
		return strconv.ParseFloat(amount, 64)
	})
	c.predict = limpet.NewMethod(models, "predict", func(*model, limpet.Context, string) (int, error) { return 0, nil }, limpet.WithScheduleTimeout(24*time.Hour))
	c.all = []limpet.AnyClass{chats, carts, secrets, folders, models}
	return c
}

// callChats makes a call with an idempotency key, and a call that releases its sticky key.
func (w *work) callChats(ctx context.Context, n int, text string) error {
	request := "request-" + strconv.Itoa(n)
	call, err := w.say.Start(ctx, sharedKey, text, limpet.WithIdempotencyKey(request))
	if err != nil {
		return err
	}
	scope := sha256.Sum256([]byte("chat.say\x00" + sharedKey)) // the stored form; see startOnce in transport/class
	w.expected.CallerKeys[fmt.Sprintf("call/%x/%s", scope[:12], request)] = call.RunID()
	_, callErr := call.Result(ctx)
	_, releaseErr := w.say.Call(ctx, "released", text, limpet.WithRunRelease())
	return errors.Join(callErr, releaseErr)
}

// addLine adds a line to a cart, and waits until its first timer has fired.
func (w *work) addLine(ctx context.Context, key, line string) error {
	lines, err := w.add.Call(ctx, key, line)
	if err != nil {
		return err
	}
	return w.expectLine(ctx, key, line, lines)
}

// expectLine records the event of a new line, and waits until the cart's timers have rung for each of its lines.
func (w *work) expectLine(ctx context.Context, key, line string, lines int) error {
	name := cartClass + "/" + key
	w.expected.KeyEvents[name] = append(w.expected.KeyEvents[name], `"`+line+`"`)
	return waitFor(ctx, "the timer of "+name, func() (bool, error) {
		rings, err := w.countRings.Call(ctx, key, "")
		return rings == lines, err
	})
}

// callCarts stores state, timers and events. One key destroys itself, and one has only a timer whose call can't start.
func (w *work) callCarts(ctx context.Context, n int, text string) error {
	own, destroyed := "schlüssel-"+strconv.Itoa(n), "destroyed-"+strconv.Itoa(n)
	for _, key := range []string{sharedKey, own, destroyed} {
		if err := w.addLine(ctx, key, text); err != nil {
			return err
		}
	}
	w.expected.KeyEvents[cartClass+"/"+destroyed] = nil
	_, clearErr := w.clear.Call(ctx, destroyed, "")
	_, holdErr := w.hold.Call(ctx, "held-"+strconv.Itoa(n), text)
	_, whisperErr := w.whisper.Call(ctx, own, text)
	if _, err := w.pay.Call(ctx, own, text); err == nil {
		return errors.New("the method pay has completed")
	}
	return errors.Join(clearErr, holdErr, whisperErr)
}

// writeFiles loads the folder of one key twice, and deletes another key with a folder.
func (w *work) writeFiles(ctx context.Context, n int, text string) error {
	kept, deleted := "kept-"+strconv.Itoa(n), "deleted-"+strconv.Itoa(n)
	_, firstErr := w.write.Call(ctx, kept, text, limpet.WithRunRelease())
	_, secondErr := w.write.Call(ctx, kept, text)
	_, otherErr := w.write.Call(ctx, deleted, text)
	w.expected.Folders[kept], w.expected.Folders[deleted] = text, ""
	return errors.Join(firstErr, secondErr, otherErr, w.command("key", "delete", filesClass+"/"+deleted, "--yes")(ctx))
}

// loadModels leaves a key that holds an amount, a key whose load has failed, and a key that waits because it fits no worker.
func (w *work) loadModels(ctx context.Context, n int, text string) error {
	round := strconv.Itoa(n)
	if _, err := w.predict.Call(ctx, "1-broken-"+round, text); err == nil {
		return errors.New("the broken model has loaded")
	}
	_, heldErr := w.predict.Call(ctx, "2.5-held-"+round, text)
	waiting, startErr := w.predict.Start(ctx, "70-waiting-"+round, text)
	if err := errors.Join(heldErr, startErr); err != nil {
		return err
	}
	return w.awaitRun(waiting.RunID(), func(r *limpetv1.GetRunResponse) bool { return r.GetTasks()[0].GetWhyCode() == "KEY_TOO_LARGE" })(ctx)
}

// failTimer leaves a timer that pauses, with the error of one step and the call of another.
func (w *work) failTimer(ctx context.Context, n int, text string) error {
	key := "owing-" + strconv.Itoa(n)
	if _, err := w.owe.Call(ctx, key, text); err != nil {
		return err
	}
	return waitFor(ctx, "the failure of the timer of "+key, func() (bool, error) {
		res, err := w.admin.DescribeKey(w.withToken(ctx), &limpetv1.DescribeKeyRequest{Name: cartClass + "/" + key})
		timers := res.GetStored().GetTimers()
		return len(timers) == 1 && timers[0].GetFailures() > 0, err
	})
}

// continueCall leaves a failed call that has continued another one, with an error that stays.
func (w *work) continueCall(ctx context.Context, n int, text string) error {
	if _, err := w.order.Call(ctx, "order-"+strconv.Itoa(n), text); err == nil {
		return errors.New("the method order has completed")
	}
	return nil
}

// timeOutCalls leaves two spent calls, and a key that seems blocked.
func (w *work) timeOutCalls(ctx context.Context, n int, text string) error {
	for range 2 {
		if _, err := w.stall.Call(ctx, "stalled-"+strconv.Itoa(n), text); err == nil {
			return errors.New("the method stall has completed")
		}
	}
	return nil
}

// importAndDeleteCarts imports two keys whose timers were tried before, and deletes one of them.
func (w *work) importAndDeleteCarts(ctx context.Context, n int, text string) error {
	due, keys := time.Now().Add(distant).UTC().Format(time.RFC3339), []string{"imported-" + strconv.Itoa(n), "deleted-" + strconv.Itoa(n)}
	var lines strings.Builder
	for _, key := range keys {
		fmt.Fprintf(&lines, `{"class":"cart","key":"%s","state":{"lines":["%s"],"unknown":{"big":9007199254740993}},`, key, text)
		fmt.Fprintf(&lines, `"lists":{"log":["%s","%s"]},`, text, strings.Repeat("x", 300<<10)) // so large that it needs an upload
		fmt.Fprintf(&lines, `"timers":[{"name":"imported","method":"ring","argument":"%s","due":"%s","call_id":"%s"}]}`+"\n", text, due, importedCallID)
	}
	return inOrder(ctx, w.commandWithInput(lines.String(), "key", "import"), w.command("key", "delete", cartClass+"/"+keys[1], "--yes"))
}

// parkCart leaves a parked key with events and timers. The key is parked twice, so that the log also has a command that loads it.
func (w *work) parkCart(ctx context.Context, n int, text string) error {
	key := "parked-" + strconv.Itoa(n)
	for range 2 {
		if err := w.addLine(ctx, key, text); err != nil {
			return err
		}
		// Each round also leaves an imported key, which is parked at once.
		if err := inOrder(ctx, w.command("key", "release", cartClass+"/"+key), w.awaitParkedKeys(2*n)); err != nil {
			return err
		}
	}
	return nil
}

// awaitParkedKeys returns a step that waits until the first node has at least count parked keys.
func (r *recording) awaitParkedKeys(count int) step {
	return func(ctx context.Context) error {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, r.cluster.HTTP(0)+"/metrics", http.NoBody)
		if err != nil {
			return err
		}
		return waitFor(ctx, strconv.Itoa(count)+" parked keys", func() (bool, error) {
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				return false, err
			}
			page, readErr := io.ReadAll(res.Body)
			_, rest, _ := strings.Cut(string(page), "\nlimpet_parked_keys ")
			var parked int
			_, err = fmt.Sscan(rest, &parked)
			return parked >= count, errors.Join(readErr, err, res.Body.Close())
		})
	}
}

// callWithTicket adds a line as a browser does.
func (w *work) callWithTicket(ctx context.Context, n int, text string) error {
	key := "browser-" + strconv.Itoa(n)
	ticket, err := w.sdk.CreateTicket(ctx, cartClass, key, limpet.TicketOptions{User: "ann", Methods: []limpet.AnyMethod{w.add}})
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, w.cluster.BrowserPort(0)+"/api/v1/call/cart/"+key+"/add", strings.NewReader(`"`+text+`"`))
	if err != nil {
		return err
	}
	req.Header.Set("Authorization", "Bearer "+ticket)
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	if err := res.Body.Close(); err != nil || res.StatusCode != http.StatusOK {
		return errors.Join(fmt.Errorf("the call with a ticket has the status %d", res.StatusCode), err)
	}
	return w.expectLine(ctx, key, text, 1)
}
