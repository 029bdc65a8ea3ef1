package peers

import (
	"context"

	"github.com/limpet-dev/limpet/bench/measure/testbed"
)

const nodes = testbed.Nodes

// Names of the systems.
const (
	limpet    = "Limpet"
	restate   = "Restate"
	jetStream = "JetStream"
	// baseline is another build of Limpet, which only the flag -baseline adds.
	baseline = "Baseline"
)

// Languages of workers.
const (
	python     = "python"
	typeScript = "typescript"
	golang     = "go"
)

// Classes of the workers. Each has the method "run", whose argument is {"n": 1}.
const (
	// echoClass returns n.
	echoClass = "echo"
	// counterClass adds n to the stored state of the key, and returns the sum.
	counterClass = "counter"
	// stepsClass passes n through stepsPerCall steps, one after the other, and returns it. Each system stores the result of
	// a step on two disks before the next step begins.
	stepsClass = "steps"
)

// stepsPerCall is also a constant of the workers.
const stepsPerCall = 10

// path is a way from a caller to a worker.
type path struct {
	name     string // for the flag -paths
	title    string
	language string
	class    string
	keys     int
	loads    []int // numbers of calls in flight, in ascending order
	systems  []string
}

func allSystems() []string { return []string{limpet, restate, jetStream} }

// allPaths returns the paths in the order of the tables. Counters have fewer keys, so that each key gets more calls, and
// paths with steps, so that their warm-up is short.
func allPaths() []path {
	withClasses := []string{limpet, restate}
	return []path{
		{"python", "HTTP to a Python class", python, echoClass, 10_000, []int{1, 64}, withClasses},
		{"typescript", "HTTP to a TypeScript class", typeScript, echoClass, 10_000, []int{1, 64}, withClasses},
		{"python-stored", "HTTP to a stored Python class", python, counterClass, 1000, []int{1, 64}, withClasses},
		{"typescript-stored", "HTTP to a stored TypeScript class", typeScript, counterClass, 1000, []int{1, 64}, withClasses},
		{"python-steps", "Steps of a Python class", python, stepsClass, 1000, []int{1, 64}, withClasses},
		{"typescript-steps", "Steps of a TypeScript class", typeScript, stepsClass, 1000, []int{1, 64}, withClasses},
		{"go", "Go SDK", golang, echoClass, 10_000, []int{16, 256}, allSystems()},
		streamsOfAllSystems(),
	}
}

// Call calls a key, and returns the answer, which is 1 unless the class counts. The number of the caller selects the
// node. Calls that run at the same time have different callers.
type Call func(ctx context.Context, caller int, key string) (int, error)

// SDKs starts Go workers with the SDKs of the peers. Each function returns the caller for its workers, which run until
// ctx ends.
type SDKs struct {
	// Restate serves the object "echo" at address. The nodes accept calls at urls.
	Restate func(ctx context.Context, urls []string, address string) (Call, error)
	// JetStream creates a work queue at the nodes with these urls, and consumes it. It is called again after an error,
	// because new nodes need some time to elect a leader.
	JetStream func(ctx context.Context, urls []string, callers int) (Call, error)
	// JetStreamAnswers creates a stream for answers at these nodes. It is called again after an error too.
	JetStreamAnswers func(ctx context.Context, urls []string) (Answer, error)
}
