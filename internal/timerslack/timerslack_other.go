//go:build !linux

package timerslack

import "time"

func replaceDefault(time.Duration) {}
