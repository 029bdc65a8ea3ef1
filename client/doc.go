// Package limpet is the Go library of Limpet, which sends work to the worker that has its state. There are two ways to
// say what belongs together: a class with a key, and a sticky workflow.
//
// A [Client] connects to the nodes of a cluster. Classes and workflows belong to a client, and their inputs and outputs
// have Go types. A [Worker] executes their methods and tasks.
//
// # Stateful classes
//
// A [Class] has one instance for each key, in the memory of a worker. All calls of a key go to this instance, one at a time.
// The worker loads it when the key arrives, and saves it after each call, or only before the key leaves:
//
//	type Chat struct {
//		limpet.Instance
//		history []string
//	}
//
//	func (c *Chat) Load(ctx limpet.Context) error { ... }
//	func (c *Chat) Save(ctx limpet.Context) error { ... }
//	func (c *Chat) Say(ctx limpet.Context, m Message) (Answer, error) { ... }
//
//	c, err := limpet.New()
//	chats := limpet.NewClass(c, "chat", func() *Chat { return new(Chat) }, limpet.ClassOptions{Saves: limpet.AfterEachCall})
//	say := limpet.NewMethod(chats, "say", (*Chat).Say)
//	w, err := limpet.NewWorker(c, "chat-1", limpet.WithClasses(chats))
//	go w.Run(ctx)
//	answer, err := say.Call(ctx, "conv-17", Message{Text: "hello"})
//
// A class that embeds [Stored] needs no Load and Save. The cluster stores its state and its timers with each result.
// Its methods can send events with [Stored.Publish], which other programs receive with [Client.Watch]. [Client.CreateTicket]
// lets a browser call and watch one key. A [StoredList] holds data that outgrows the state, such as a long conversation.
// A [Folder] gives each key a directory on a worker's disk, such as a checkout, to which the key returns; see [WithDisk].
// A [Port] lets HTTP requests and WebSockets reach a server of the key's instance, and [Client.CreateURL] opens it in a browser.
// A [Resource] gives each key a size, such as its model's memory on a GPU, so that it goes to a worker where it fits; see [WithResources].
//
// A method starts again from the top if its worker dies. [Step] stores the result of a part of it, such as a payment or the answer
// of a model, so that later attempts don't repeat this part.
//
// A method with [WithShared] runs beside the other calls of its key. For state that can't be saved, such as a child process,
// see [ClassOptions.NeverEvict], [KeepUntilIdle], [WithAtMostOnce] and [Call.Instance].
//
// Package [github.com/limpet-dev/limpet/client/limpettest] tests classes without a cluster.
//
// # Sticky workflows
//
// With [WithSticky], the tasks of a run stay on one worker: always with [Hard], and if possible with [Soft].
//
//	dag := limpet.NewWorkflow[Input](c, "sticky-dag", limpet.WithSticky(limpet.Soft))
//	load := limpet.NewTask(dag, "load", func(ctx limpet.Context, in Input) (Loaded, error) {
//		return Loaded{Worker: ctx.Worker().ID()}, nil
//	})
//	limpet.NewTask(dag, "use", func(ctx limpet.Context, in Input) (Used, error) {
//		before, err := load.Output(ctx)
//		...
//	}, limpet.WithParents(load))
//	w, err := limpet.NewWorker(c, "gpu-1", limpet.WithWorkflows(dag), limpet.WithIdentity("gpu-1"))
//	err = w.Run(ctx)
//
// # Failures
//
// If a node fails, the client repeats its calls at another node until their context ends. So give
// contexts a deadline if your program must not wait for a cluster that is down. All tries of a call
// have the same request id, which the cluster remembers for two minutes. So a run starts only once,
// even if the outcome of the first try was unknown.
//
// Errors of calls wrap the gRPC status of the last try: [google.golang.org/grpc/status.Code] returns
// its code.
//
// # Workers
//
// If the node of a worker fails, the worker connects to another one, and repeats its reports until a
// node accepts them. A worker with an identity (see [WithIdentity]) stays the same worker for the
// cluster when its process restarts, so runs that are pinned to it continue there. When the context
// of [Worker.Run] ends, the worker finishes its tasks before it leaves the cluster.
//
// # Sticky keys
//
// State can outlive a run, like the history of a conversation. With [WithStickyKey], all runs with the same key go to the
// worker that has its state. [StickyKeyOf] tells a task whether its copy of the state is current. [WithKeySpace] limits
// the keys of a worker, and sets the function that saves a key before it moves, for example when the worker stops.
//
// # Durable tasks
//
// A durable task can wait for days, for example until a person has approved something. It doesn't use a slot of its worker in
// the meantime:
//
//	agent := limpet.NewStandaloneDurableTask(c, "agent", func(ctx limpet.DurableContext, in Question) (Answer, error) {
//		plan, err := limpet.Memo(ctx, "plan", func() (string, error) { return model.Plan(in) })
//		...
//		approval := limpet.Event("approved", limpet.WithScope(ctx.RunID()))
//		res, err := ctx.WaitFor(limpet.Any(approval, limpet.After(24*time.Hour)))
//		if err != nil {
//			return Answer{}, err
//		}
//		if !res.IsMet(approval) {
//			return Answer{}, errors.New("nobody has approved the plan")
//		}
//		return execute(ctx, plan)
//	}, limpet.WithSticky(limpet.Hard))
//
// [Client.PushWith] sends the event, with the id of the run as its scope. The cluster then calls the function again from its
// start, and Memo and WaitFor return what they have returned before. [NewDurableTask] has the rules for such functions.
//
// # Speed
//
// Small triggers and reports share one stream to the node; see [WithCallStream] and [WithPreferLeader]. The methods Run and
// Call get the result of a short run together with its ID. If their context is cancelled in the first 250 ms, the run may
// continue, and the error lacks its ID. Use RunNoWait or Start if you need the ID.
//
// # Other servers
//
// The package uses the protocol of the published Hatchet SDKs, and works with any server that
// supports it. Features that only Limpet has are then disabled. Classes need Limpet, and so do durable tasks, because other
// servers may apply a step twice if a connection breaks.
package limpet
