package rpc

import (
	"context"
	"strconv"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/request"
)

// callTimes returns the times in the header of a report, or nil if it has none. An invalid header causes only a warning,
// because a refused report would leave its attempt running until the timeout.
func (s *Services) callTimes(ctx context.Context) *limpetv1.CallTimes {
	text := request.Header(ctx, limpetv1.HeaderCallTimes)
	if text == "" || !s.cfg.Backend.View().Has(feature.CallTimes) {
		return nil
	}
	times, rest := &limpetv1.CallTimes{}, text+","
	isValid := true
	for _, part := range [...]*int64{&times.LoadUs, &times.MethodUs, &times.SaveUs} {
		var number string
		number, rest, _ = strings.Cut(rest, ",")
		n, err := strconv.ParseInt(number, 10, 64)
		*part, isValid = n, isValid && err == nil && n >= 0 && n <= input.MaxDuration.Microseconds()
	}
	if !isValid || rest != "" {
		problem := input.Invalid(limpetv1.HeaderCallTimes, text, "must be three numbers of microseconds, such as 1500,320,0", "the report counts without its times")
		s.cluster.Warn(ctx, problem.Error())
		return nil
	}
	return times
}
