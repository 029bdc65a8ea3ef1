//go:build !linux

package server

func raiseTimerSlack() {}
