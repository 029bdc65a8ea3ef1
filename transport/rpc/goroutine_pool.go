package rpc

import (
	"sync"
	"time"
)

// poolLifetime is how long the goroutines of a [goroutinePool] accept further jobs.
const poolLifetime = 5 * time.Second

// goroutinePool runs each job at once, on an idle goroutine or else on a new one. A new goroutine must grow its stack
// first, which costs a fifth of a small call.
//
// The pool is emptied poolLifetime after its first job. So the goroutines of a burst don't stay, and no job needs a timer.
// The zero value is ready for use, and all methods are safe for concurrent use.
type goroutinePool struct {
	mu     sync.Mutex
	jobs   chan func() // idle goroutines receive from it; nil while the pool is empty
	expiry *time.Timer
}

// run starts a job, and never waits for other jobs.
func (p *goroutinePool) run(job func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.jobs == nil {
		p.jobs = make(chan func())
		p.expiry = time.AfterFunc(poolLifetime, p.empty)
	}
	select {
	case p.jobs <- job:
	default:
		go runJobs(job, p.jobs)
	}
}

func runJobs(first func(), further <-chan func()) {
	first()
	for job := range further {
		job()
	}
}

// empty ends the idle goroutines, and lets the others end after their jobs. It doesn't wait for them.
func (p *goroutinePool) empty() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.jobs != nil {
		p.expiry.Stop()
		close(p.jobs)
		p.jobs = nil
	}
}
