// Package flagvalue lets flags accept units, and describes their values in errors. The commands and the settings of a node
// share it.
package flagvalue

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"

	"github.com/spf13/pflag"

	"github.com/limpet-dev/limpet/internal/text/input"
)

// sizeFlags returns the names of all flags and settings whose value is a number of bytes.
func sizeFlags() []string {
	return []string{"history-bytes", "live-bytes", "max-live-bytes", "max-message", "memory-limit"}
}

// AcceptUnits lets flags for durations accept days and weeks, as in 7d, and flags for sizes accept units, as in 2GiB.
// The same applies to settings in files and environment variables, because they are stored through their flags.
func AcceptUnits(f *pflag.FlagSet) {
	f.VisitAll(func(fl *pflag.Flag) {
		if _, done := fl.Value.(unitValue); done {
			return
		}
		switch {
		case fl.Value.Type() == "duration":
			fl.Value = unitValue{fl.Value, func(text string) (string, bool) {
				d, err := input.Duration("", text)
				return d.String(), err == nil && text != ""
			}}
		case slices.Contains(sizeFlags(), fl.Name):
			fl.Value = unitValue{fl.Value, func(text string) (string, bool) {
				n, ok := input.Bytes(text)
				return strconv.FormatInt(n, 10), ok
			}}
		}
	})
}

// unitValue converts a value with a unit to the form that the flag itself accepts.
type unitValue struct {
	pflag.Value
	convertUnit func(text string) (string, bool)
}

// Set implements [pflag.Value].
func (v unitValue) Set(text string) error {
	if plain, ok := v.convertUnit(text); ok {
		text = plain
	}
	return v.Value.Set(text) //nolint:wrapcheck // pflag adds the name of the flag to the error
}

// Expected describes the values that a flag accepts, for an error about an invalid value. It returns "" if the
// error already contains this description.
func Expected(e *pflag.InvalidValueError) string {
	kind := e.GetFlag().Value.Type()
	switch allowed := describeFlagType(kind); {
	case errors.Is(e, strconv.ErrRange) && kind == "int32":
		return fmt.Sprintf("must be %s from %d to %d", allowed, math.MinInt32, math.MaxInt32)
	case errors.Is(e, strconv.ErrRange):
		return "must be a smaller number"
	case allowed != "":
		return "must be " + allowed
	}
	return ""
}

// describeFlagType describes the values of a flag type. It returns "" for types whose errors contain a description.
func describeFlagType(kind string) string {
	switch kind {
	case "int", "int32", "int64":
		return "a whole number"
	case "uint64":
		return "a whole number, 0 or more"
	case "intSlice":
		return "whole numbers, separated by commas"
	case "bool":
		return "true or false"
	case "duration":
		return "a duration, for example 500ms, 30s, 10m or 1h"
	}
	return ""
}
