package main

import (
	"context"
	"os"
	"time"
)

// signalCopyTime is how long the program ignores further signals after it has received one. Launchers such as npx forward
// signals, so a signal to the process group arrives several times. These copies must not count as a second signal.
const signalCopyTime = 500 * time.Millisecond

// withoutCopies returns a channel with the signals from in, except for their copies. It works until ctx ends.
func withoutCopies(ctx context.Context, in <-chan os.Signal) <-chan os.Signal {
	out := make(chan os.Signal, cap(in))
	go func() {
		var passedAt time.Time
		for {
			select {
			case s := <-in:
				if time.Since(passedAt) < signalCopyTime {
					continue
				}
				passedAt = time.Now()
				select {
				case out <- s:
				default: // like package signal, drop signals that nobody reads
				}
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}
