package limpet

import "context"

// TaskInfo identifies the attempt that an [Interceptor] wraps. Attempt is 0 for the first attempt.
type TaskInfo struct {
	Workflow, Task, Action     string
	RunID, TaskRunID, WorkerID string
	Attempt                    int32
}

// Interceptor wraps the execution of each attempt. It must call next once, with ctx or a context
// derived from ctx, and return the error of next or an error of its own. If the task panics, next
// returns an error with the stack.
type Interceptor func(ctx context.Context, task TaskInfo, next func(context.Context) error) error

// WithInterceptor adds an interceptor. The interceptor that was added first is the outermost.
func WithInterceptor(i Interceptor) Option {
	return func(c *config) { c.interceptors = append(c.interceptors, i) }
}

// Propagator carries the trace context of the caller that starts a run to the tasks of this run. It
// is stored in the metadata of the run. A TextMapPropagator of OpenTelemetry can implement it, with
// the carrier as a propagation.MapCarrier.
type Propagator interface {
	// Inject writes the trace context of ctx into the carrier.
	Inject(ctx context.Context, carrier map[string]string)
	// Extract returns a copy of ctx with the trace context from the carrier.
	Extract(ctx context.Context, carrier map[string]string) context.Context
}

// WithPropagator sets the propagator that carries traces from callers to tasks.
func WithPropagator(p Propagator) Option { return func(c *config) { c.propagator = p } }
