package fsm_test

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// changeRandomRateLimit sets, pauses, resumes or deletes a rate limit. No task of the model takes units, so all units
// are always available. Sometimes, it releases an idempotency key that no run has.
func (m *model) changeRandomRateLimit() {
	const key = "api"
	if m.oneIn(3, "delete") {
		m.applyAndCompare(deleteRateLimitCommand(key), func() modelAnswer {
			if m.rateLimit == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			m.rateLimit, m.ratePausedUntil = nil, 0
			return acceptedAnswer(key)
		}, "delete rate limit")
		return
	}
	if m.oneIn(3, "pause") {
		late := int64(m.draw(0, 3, "minutes")) * int64(time.Minute)
		cmd := pauseRateLimitCommand(key, int64(m.now)+late)
		m.applyAndCompare(cmd, func() modelAnswer {
			switch {
			case m.rateLimit == nil:
				return refusedAnswer(fsm.CodeNotFound)
			case late == 0:
				return refusedAnswer(fsm.CodeInvalid)
			}
			until, same := int64(m.now)+late, m.ratePausedUntil >= int64(m.now)+late
			m.ratePausedUntil = max(m.ratePausedUntil, until)
			return modelAnswer{ignored: same, ids: []string{key}}
		}, "rate limit paused for %s", time.Duration(late))
		return
	}
	if m.oneIn(4, "resume") {
		m.applyAndCompare(resumeRateLimitCommand(key), func() modelAnswer {
			if m.rateLimit == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			was := m.ratePausedUntil
			m.ratePausedUntil = 0
			return modelAnswer{ignored: was <= int64(m.now), ids: []string{key}}
		}, "rate limit resumed")
		return
	}
	if m.oneIn(8, "release key") { // the runs of the model have no keys
		m.applyAndCompare(releaseKey("k", ""), func() modelAnswer { return refusedAnswer(fsm.CodeNotFound) }, "idempotency key released")
		return
	}
	want := &limpetv1.PutRateLimit{TenantId: testTenant, Key: key, Limit: int64(m.draw(0, 2, "limit")) - 1, Window: int64(time.Minute)}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_PutRateLimit{PutRateLimit: want}}, func() modelAnswer {
		if want.GetLimit() < 0 {
			return refusedAnswer(fsm.CodeInvalid)
		}
		same := m.rateLimit != nil && m.rateLimit.GetLimit() == want.GetLimit()
		m.rateLimit = want
		return modelAnswer{ignored: same, ids: []string{key}}
	}, "rate limit of %d", want.GetLimit())
	x, ok := m.m.Peek().RateLimit(testTenant, key)
	if ok != (m.rateLimit != nil) || ok && (x.Limit != m.rateLimit.GetLimit() || x.Left != x.Limit) {
		m.failWithScript("the rate limit is %+v, want %v", x, m.rateLimit)
	}
}
