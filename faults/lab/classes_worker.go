package lab

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"time"

	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/faults/history"
)

// The settings of the class. The programs in Python and TypeScript have the same values.
const (
	methodTimeout = 3 * time.Second
	methodRetries = 2
	storeTimeout  = 4 * time.Second
	listIdle      = 10 * time.Second
	listDrain     = 10 * time.Second
)

// The methods of the class. All except methodRead append a value and save.
const (
	methodRead   = "read"
	methodAppend = "append"
	// methodRelay also appends the value to the key To, and waits for the result.
	methodRelay = "relay"
	// methodFollow also waits for PauseMs, and then starts a call that appends Next to its own key.
	methodFollow = "follow"
)

type listArgument struct {
	Value   int    `json:"value,omitempty"`
	To      string `json:"to,omitempty"`
	Next    int    `json:"next,omitempty"`
	PauseMs int64  `json:"pause_ms,omitempty"`
	Child   int    `json:"child,omitempty"`
	SleepMs int64  `json:"sleep_ms,omitempty"`
	Fails   bool   `json:"fails,omitempty"`
}

type listResult struct {
	history.InstanceEvidence

	List []int `json:"list"`
	// Other is the list of the key To. Run is the run that appends Next.
	Other []int  `json:"other,omitempty"`
	Run   string `json:"run,omitempty"`
}

// listClass is the class of the scenario "classes" in Go. The files [pythonListWorker] and [typeScriptListWorker] have
// the same class.
type listClass struct {
	limpet.Instance

	cfg     *WorkerConfig
	store   *http.Client
	appends *limpet.Method[listArgument, listResult]
	list    *[]int // the stored class points it at its state
}

const goClassName = "go"

func (c *listClass) Load(ctx limpet.Context) error {
	stored, err := c.post(ctx, "/load")
	*c.list = stored.List
	if c.cfg.Class != withoutLastCall {
		c.LastCall = stored.LastCall
	}
	return err
}

func (c *listClass) Save(ctx limpet.Context) error {
	_, err := c.post(ctx, "/save")
	return err
}

// post sends the state to the store, and returns its answer.
func (c *listClass) post(ctx context.Context, path string) (answer storedList, err error) {
	body, err := json.Marshal(storedList{c.cfg.Name, goClassName, c.Key, c.Fence, *c.list, c.LastCall})
	if err != nil {
		return answer, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, c.cfg.Store+path, bytes.NewReader(body))
	if err != nil {
		return answer, err
	}
	response, err := c.store.Do(request)
	if err != nil {
		return answer, err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusOK {
		return answer, fmt.Errorf("the store has answered %s", response.Status)
	}
	err = json.NewDecoder(response.Body).Decode(&answer)
	return answer, err
}

func (c *listClass) read(limpet.Context, listArgument) (listResult, error) {
	return listResult{List: *c.list}, nil
}

func (c *listClass) append(_ limpet.Context, in listArgument) (listResult, error) {
	*c.list = append(*c.list, in.Value)
	return listResult{List: *c.list}, nil
}

func (c *listClass) relay(ctx limpet.Context, in listArgument) (listResult, error) {
	*c.list = append(*c.list, in.Value)
	other, err := c.appends.Call(ctx, in.To, listArgument{Value: in.Value})
	return listResult{List: *c.list, Other: other.List}, err
}

func (c *listClass) follow(ctx limpet.Context, in listArgument) (listResult, error) {
	*c.list = append(*c.list, in.Value)
	if err := sleep(ctx, time.Duration(in.PauseMs)*time.Millisecond); err != nil {
		return listResult{}, err
	}
	call, err := c.appends.Start(ctx, c.Key, listArgument{Value: in.Next})
	if err != nil {
		return listResult{}, err
	}
	return listResult{List: *c.list, Run: call.RunID()}, nil
}

func declareList(c *limpet.Client, cfg *WorkerConfig, appends *limpet.Method[listArgument, listResult], steps *stepRecorder) limpet.AnyClass {
	store := &http.Client{Transport: &http.Transport{}, Timeout: storeTimeout}
	newList := func() *listClass { return &listClass{cfg: cfg, store: store, appends: appends, list: new([]int)} }
	class := limpet.NewClass(c, goClassName, newList, limpet.ClassOptions{Idle: listIdle, Fenced: true, Saves: limpet.OnLeave})
	timeout, retries := limpet.WithExecutionTimeout(methodTimeout), limpet.WithRetries(methodRetries)
	limpet.NewMethod(class, methodRead, (*listClass).read, timeout, retries)
	limpet.NewMethod(class, methodAppend, (*listClass).append, timeout, retries, limpet.WithSave())
	limpet.NewMethod(class, methodRelay, (*listClass).relay, timeout, retries, limpet.WithSave())
	limpet.NewMethod(class, methodFollow, (*listClass).follow, timeout, retries, limpet.WithSave())
	limpet.NewMethod(class, methodPay, steps.pay, limpet.WithExecutionTimeout(payTimeout), retries, limpet.WithSave())
	return class
}

// runListWorker serves [listClass] or [storedListClass] until ctx ends.
func runListWorker(ctx context.Context, cfg *WorkerConfig) error {
	notes, err := newTaskRecorder(cfg.Evidence, cfg.Name, cfg.Slots)
	if err != nil {
		return err
	}
	c, err := limpet.New(limpet.WithLogger(slog.New(slog.NewTextHandler(os.Stderr, nil))))
	if err != nil {
		return err
	}
	appends := limpet.NewCaller[listArgument, listResult](c, goClassName, methodAppend)
	steps := &stepRecorder{cfg, notes}
	class := declareList(c, cfg, appends, steps)
	if cfg.Class == storedKind {
		class = declareStoredList(c, appends, steps)
	}
	w, err := limpet.NewWorker(c, numberedWorkerName(cfg.Name, 0), limpet.WithClasses(class), limpet.WithDrainTimeout(listDrain))
	if err == nil {
		err = w.Run(ctx)
	}
	return errors.Join(err, c.Close())
}
