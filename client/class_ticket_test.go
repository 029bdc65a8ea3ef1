package limpet_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestTicketOnTheWire(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		var got *limpetv1.CreateTicketRequest
		answers := []codes.Code{codes.Unavailable, codes.OK, codes.FailedPrecondition, codes.Unimplemented}
		s := startChats(t, intercept(func(request, _ any, send func() error) (err error) {
			if r, ok := request.(*limpetv1.CreateTicketRequest); ok {
				if got, err, answers = r, status.Error(answers[0], "injected"), answers[1:]; err != nil {
					return err
				}
			}
			return send()
		}))
		options := limpet.TicketOptions{
			User: "ann", Methods: []limpet.AnyMethod{s.say, limpet.NewCaller[int, int](s.client, "chat", "count")}, Watch: true,
			TTL: time.Hour, RequestsPerSecond: 1000, MaxArgumentBytes: 1 << 20,
		}
		ticket, err := s.client.CreateTicket(t.Context(), "chat", "k", options)
		want := &limpetv1.CreateTicketRequest{
			Space: "chat", Key: "k", User: "ann", Methods: []string{"say", "count"}, Watch: true, TtlMs: 3_600_000, RequestsPerSecond: 1000, MaxArgumentBytes: 1 << 20,
		}
		if !proto.Equal(got, want) || strings.Count(ticket, ".") != 2 || err != nil {
			t.Errorf("the request %v returns %q and the error %v, want a ticket for %v", got, ticket, err, want)
		}
		for _, want := range []string{"FailedPrecondition", "upgrade"} {
			_, err = s.client.CreateTicket(t.Context(), "chat", "k", options)
			wantText(t, fmt.Sprint(err), want)
		}
	})
}

func TestWrongTicketIsRefused(t *testing.T) {
	testChats(t, func(t *testing.T, s *chatService) {
		t.Helper()
		type options = limpet.TicketOptions
		for want, change := range map[string]func(*options){
			`User is ""`:        func(o *options) { o.User = "" },
			`User is "xx`:       func(o *options) { o.User = strings.Repeat("x", 257) },
			`User is "\x00"`:    func(o *options) { o.User = "\x00" },
			"allow nothing":     func(o *options) { o.Watch = false },
			"999ms":             func(o *options) { o.TTL = 999 * time.Millisecond },
			"1h0m1s":            func(o *options) { o.TTL = time.Hour + time.Second },
			"RequestsPerSecond": func(o *options) { o.RequestsPerSecond = -1 },
			"MaxArgumentBytes":  func(o *options) { o.MaxArgumentBytes = 1<<20 + 1 },
			"item 0":            func(o *options) { o.Methods = []limpet.AnyMethod{nil} },
			"item 1":            func(o *options) { o.Methods = []limpet.AnyMethod{s.say, (*limpet.Method[int, int])(nil)} },
			"other.say":         func(o *options) { o.Methods = []limpet.AnyMethod{limpet.NewCaller[int, int](s.client, "other", "say")} },
		} {
			o := options{User: strings.Repeat("x", 256), Watch: true}
			_, err := s.client.CreateTicket(t.Context(), "chat", "k", o)
			wantNoError(t, err)
			change(&o)
			_, err = s.client.CreateTicket(t.Context(), "chat", "k", o)
			wantText(t, fmt.Sprint(err), want)
		}
		_, err := s.client.CreateTicket(t.Context(), "", "", options{User: "ann", Watch: true})
		wantText(t, fmt.Sprint(err), "name of the class", "key is")
	})
}

func TestContextWithoutACallHasNoUser(t *testing.T) {
	if user := limpet.User(t.Context()); user != "" {
		t.Errorf("got the user %q", user)
	}
}
