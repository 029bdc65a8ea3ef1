package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/limpet-dev/limpet/cmd/limpet/internal/output"
)

// addWatchFlag adds the flag --watch to a command that prints something.
func (c *client) addWatchFlag(cmd *cobra.Command) *cobra.Command {
	var every time.Duration
	cmd.Flags().DurationVarP(&every, "watch", "w", 0, "refresh the output every 2s until Ctrl-C; --watch=10s sets another interval")
	cmd.Flags().Lookup("watch").NoOptDefVal = "2s"
	once := cmd.RunE
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !cmd.Flags().Changed("watch") {
			return once(cmd, args)
		}
		if least := 100 * time.Millisecond; every < least {
			return &exitError{code: exitUsage, err: fmt.Errorf("--watch is %s: must be %s or more", every, least)}
		}
		return c.watch(cmd.Context(), every, func() error { return once(cmd, args) })
	}
	return cmd
}

// watch calls show at each interval and updates the output, until the user presses Ctrl-C or show returns errWatchDone.
// After the first success, it continues if no node answers, so that users can watch the cluster recover.
func (c *client) watch(ctx context.Context, every time.Duration, show func() error) error {
	to := c.io.out
	c.watchOutput = to
	defer func() { c.io.out, c.watchOutput = to, nil }()
	tick := time.NewTicker(every)
	defer tick.Stop()
	last, good := "", ""
	for {
		var b strings.Builder
		c.io.out = &b
		err := show()
		switch {
		case ctx.Err() != nil:
			return nil // the user pressed Ctrl-C
		case err == nil, errors.Is(err, errWatchDone):
			good = b.String()
		case good == "" || exitCodeOf(err) != exitUnavailable:
			c.io.out = to
			_, _ = io.WriteString(to, b.String())
			return err
		}
		text := good
		if err != nil && !errors.Is(err, errWatchDone) && !c.isForPrograms() {
			text += "\n" + err.Error() + "\n"
		}
		if text != last {
			drawScreen(to, text, last == "")
		}
		last = text
		if errors.Is(err, errWatchDone) {
			return nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// drawScreen replaces the previous text on a terminal. If to is not a terminal, it writes the text below the previous
// one.
func drawScreen(to io.Writer, text string, first bool) {
	_, height, ok := output.TerminalSize(to)
	if !ok {
		if !first {
			text = "\n" + text
		}
		_, _ = io.WriteString(to, text)
		return
	}
	const (
		wipe, home, endOfLine, below = "\x1b[2J", "\x1b[H", "\x1b[K", "\x1b[J"
		cutLines, wrapLines          = "\x1b[?7l", "\x1b[?7h"
	)
	lines := strings.Split(strings.TrimSuffix(text, "\n"), "\n")
	if room := height - 1; len(lines) > room && room > 1 {
		lines = append(lines[:room-1], fmt.Sprintf("... %d more lines", len(lines)-room+1))
	}
	if first {
		_, _ = io.WriteString(to, wipe)
	}
	_, _ = io.WriteString(to, home+cutLines+strings.Join(lines, endOfLine+"\n")+endOfLine+"\n"+below+wrapLines)
}
