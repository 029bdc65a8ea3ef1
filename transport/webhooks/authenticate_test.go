package webhooks_test

import (
	"crypto/hmac"
	"crypto/md5"
	"crypto/sha1"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"net/http"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

const (
	body = `{"type":"paid", "n": 1}`
	key  = "a secret of some length"
)

var now = time.Unix(1_800_000_000, 0)

func computeHMAC(of func() hash.Hash, text string) []byte {
	m := hmac.New(of, []byte(key))
	m.Write([]byte(text))
	return m.Sum(nil)
}

func hexHMAC(text string) string { return hex.EncodeToString(computeHMAC(sha256.New, text)) }

// svixSecret is a secret in the format of Svix.
var svixSecret = "whsec_" + base64.StdEncoding.EncodeToString([]byte(key))

func svixHeader(at int64) http.Header {
	text := fmt.Sprintf("msg_1.%d.%s", at, body)
	return http.Header{"Svix-Id": {"msg_1"}, "Svix-Timestamp": {fmt.Sprint(at)}, "Svix-Signature": {"v2,xx v1,AAAA v1," + base64.StdEncoding.EncodeToString(computeHMAC(sha256.New, text))}}
}

// standardHeader returns the headers of a call that follows the Standard Webhooks specification.
func standardHeader(at int64) http.Header {
	h := svixHeader(at)
	return http.Header{"Webhook-Id": h["Svix-Id"], "Webhook-Timestamp": h["Svix-Timestamp"], "Webhook-Signature": h["Svix-Signature"]}
}

func slackHeader(at int64) http.Header {
	return http.Header{"X-Slack-Request-Timestamp": {fmt.Sprint(at)}, "X-Slack-Signature": {"v0=" + hexHMAC(fmt.Sprintf("v0:%d:%s", at, body))}}
}

func stripeHeader(at int64) http.Header {
	return http.Header{"Stripe-Signature": {fmt.Sprintf("t=%d,v0=ff,v1=%s,v1=%s", at, hexHMAC("another"), hexHMAC(fmt.Sprintf("%d.%s", at, body)))}}
}

func basicAuthHeader(name, password string) http.Header {
	r := &http.Request{Header: http.Header{}}
	r.SetBasicAuth(name, password)
	return r.Header
}

func newHeader(name, value string) http.Header {
	h := http.Header{}
	h.Set(name, value)
	return h
}

func signedWebhook(source limpetv1.WebhookSource, algorithm limpetv1.WebhookAlgorithm, encoding limpetv1.WebhookEncoding) trigger.Webhook {
	return trigger.Webhook{Source: source, Auth: trigger.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_HMAC, Header: "X-Signature", Algorithm: algorithm, Encoding: encoding}}
}

func TestAuthenticate(t *testing.T) {
	const generic = limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC
	at := now.Unix()
	named := trigger.Webhook{Auth: trigger.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_BASIC}}
	keyed := trigger.Webhook{Auth: trigger.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "x-api-key"}}
	hex256 := signedWebhook(generic, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA256, limpetv1.WebhookEncoding_WEBHOOK_ENCODING_HEX)
	ofStripe := signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE, 0, 0)
	ofSlack := signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK, 0, 0)
	ofSvix := signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX, 0, 0)
	twoOfSvix := svixHeader(at)
	twoOfSvix["Svix-Signature"][0] += " v1,AAAA"
	const told = true // told means that the caller gets the details of the error, with status 400
	for _, c := range []struct {
		name   string
		of     trigger.Webhook
		secret string
		header http.Header
		want   webhooks.Reason
		told   bool
	}{
		{"basic: right", named, "ada:" + key, basicAuthHeader("ada", key), "", false},
		{"basic: wrong password", named, "ada:" + key, basicAuthHeader("ada", "x"), webhooks.WrongProof, false},
		{"basic: wrong name", named, "ada:" + key, basicAuthHeader("bob", key), webhooks.WrongProof, false},
		{"basic: empty", named, "ada:" + key, basicAuthHeader("", ""), webhooks.WrongProof, false},
		{"basic: missing", named, "ada:" + key, nil, webhooks.MissingProof, false},
		{"basic: malformed", named, "ada:" + key, newHeader("Authorization", "Basic !"), webhooks.MissingProof, false},

		{"key: right", keyed, key, newHeader("X-Api-Key", key), "", false},
		{"key: wrong", keyed, key, newHeader("X-Api-Key", key+"x"), webhooks.WrongProof, false},
		{"key: half", keyed, key, newHeader("X-Api-Key", key[:5]), webhooks.WrongProof, false},
		{"key: missing", keyed, key, nil, webhooks.MissingProof, false},
		{"key: empty", keyed, key, newHeader("X-Api-Key", ""), webhooks.MissingProof, false},

		{"HMAC: right", hex256, key, newHeader("X-Signature", hexHMAC(body)), "", false},
		{"HMAC: capitals and a prefix", hex256, key, newHeader("X-Signature", "sha256="+strings.ToUpper(hexHMAC(body))), "", false},
		{"HMAC: of another body", hex256, key, newHeader("X-Signature", hexHMAC(body+" ")), webhooks.WrongProof, false},
		{"HMAC: shorter", hex256, key, newHeader("X-Signature", hexHMAC(body)[:32]), webhooks.WrongProof, false},
		{"HMAC: missing", hex256, key, nil, webhooks.MissingProof, false},
		{"HMAC: malformed", hex256, key, newHeader("X-Signature", "no hex"), webhooks.MalformedProof, false},
		{"HMAC: SHA-1", signedWebhook(generic, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA1, 1), key, newHeader("X-Signature", "sha1="+hex.EncodeToString(computeHMAC(sha1.New, body))), "", false},
		{"HMAC: MD5", signedWebhook(generic, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_MD5, 1), key, newHeader("X-Signature", "md5="+hex.EncodeToString(computeHMAC(md5.New, body))), "", false},
		{"HMAC: SHA-512 in Base64", signedWebhook(generic, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA512, limpetv1.WebhookEncoding_WEBHOOK_ENCODING_BASE64), key, newHeader("X-Signature", base64.StdEncoding.EncodeToString(computeHMAC(sha512.New, body))), "", false},
		{"HMAC: SHA-512 in Base64 for URLs", signedWebhook(generic, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA512, limpetv1.WebhookEncoding_WEBHOOK_ENCODING_BASE64URL), key, newHeader("X-Signature", base64.URLEncoding.EncodeToString(computeHMAC(sha512.New, body))), "", false},
		{"HMAC: another algorithm", hex256, key, newHeader("X-Signature", hex.EncodeToString(computeHMAC(sha1.New, body))), webhooks.WrongProof, false},

		{"Stripe: right", ofStripe, key, stripeHeader(at), "", false},
		{"Stripe: the second of two secrets", ofStripe, key, newHeader("Stripe-Signature", fmt.Sprintf("t=%d,v1=%s,v1=%s", at, hexHMAC(fmt.Sprintf("%d.%s", at, body)), hexHMAC("another"))), "", false},
		{"Stripe: just young enough", ofStripe, key, stripeHeader(at - 600), "", false},
		{"Stripe: too old", ofStripe, key, stripeHeader(at - 601), webhooks.TooOld, told},
		{"Stripe: too new", ofStripe, key, stripeHeader(at + 601), webhooks.TooNew, told},
		{"Stripe: wrong", ofStripe, "x", stripeHeader(at), webhooks.WrongProof, false},
		{"Stripe: missing", ofStripe, key, nil, webhooks.MissingProof, told},
		{"Stripe: without a signature", ofStripe, key, newHeader("Stripe-Signature", "t=1"), webhooks.MalformedProof, told},
		{"Stripe: without a time", ofStripe, key, newHeader("Stripe-Signature", "v1="+hexHMAC("."+body)), webhooks.MalformedProof, told},

		{"Slack: right", ofSlack, key, slackHeader(at - 300), "", false},
		{"Slack: too old", ofSlack, key, slackHeader(at - 301), webhooks.TooOld, false},
		{"Slack: too new", ofSlack, key, slackHeader(at + 301), webhooks.TooNew, false},
		{"Slack: an impossible time", ofSlack, key, slackHeader(-1 << 63), webhooks.TooOld, false},
		{"Slack: wrong", ofSlack, "x", slackHeader(at), webhooks.WrongProof, false},
		{"Slack: missing", ofSlack, key, nil, webhooks.MissingProof, false},
		{"Slack: malformed", ofSlack, key, http.Header{"X-Slack-Request-Timestamp": {"1"}, "X-Slack-Signature": {"x"}}, webhooks.MalformedProof, false},

		{"Svix: right", ofSvix, svixSecret, svixHeader(at + 300), "", false},
		{"Standard Webhooks: right", ofSvix, svixSecret, standardHeader(at), "", false},
		{"Standard Webhooks: wrong", ofSvix, "whsec_AAAA", standardHeader(at), webhooks.WrongProof, false},
		{"Svix: the second of two secrets", ofSvix, svixSecret, twoOfSvix, "", false},
		{"Svix: too old", ofSvix, svixSecret, svixHeader(at - 301), webhooks.TooOld, told},
		{"Svix: too new", ofSvix, svixSecret, svixHeader(at + 301), webhooks.TooNew, told},
		{"Svix: wrong", ofSvix, "whsec_AAAA", svixHeader(at), webhooks.WrongProof, false},
		{"Svix: missing", ofSvix, svixSecret, nil, webhooks.MissingProof, told},
		{"Svix: malformed", ofSvix, svixSecret, http.Header{"Svix-Id": {"1"}, "Svix-Timestamp": {fmt.Sprint(at)}, "Svix-Signature": {"v1"}}, webhooks.MalformedProof, told},
		{"Svix: an invalid time", ofSvix, svixSecret, http.Header{"Svix-Id": {"1"}, "Svix-Timestamp": {"soon"}, "Svix-Signature": {"v1,AAAA"}}, webhooks.MalformedProof, told},

		{"a type of a newer version", trigger.Webhook{Auth: trigger.WebhookAuth{Type: 9}}, "", nil, webhooks.WrongProof, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.header == nil {
				c.header = http.Header{}
			}
			no := (&webhooks.Call{Header: c.header, Body: []byte(body), At: now}).Authenticate(&c.of, []byte(c.secret))
			if c.want == "" {
				if no != nil {
					t.Errorf("the call was refused: %v %v", no.Reason, no.Err)
				}
				return
			}
			if no == nil || no.Reason != c.want || (no.Err != nil) != c.told {
				t.Fatalf("got %+v, want %s", no, c.want)
			}
			if _, ok := errors.AsType[*input.Error](no.Err); c.told && !ok {
				t.Errorf("got %v, want an error that names a field", no.Err)
			}
		})
	}
}

// After some time, a signed call is too old, even with a valid signature.
func TestOldSignatureIsRefused(t *testing.T) {
	for _, c := range []struct {
		source limpetv1.WebhookSource
		secret string
		header http.Header
		within time.Duration
	}{
		{limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE, key, stripeHeader(now.Unix()), 10 * time.Minute},
		{limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK, key, slackHeader(now.Unix()), 5 * time.Minute},
		{limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX, svixSecret, svixHeader(now.Unix()), 5 * time.Minute},
	} {
		x := signedWebhook(c.source, 0, 0)
		for at, want := range map[time.Duration]bool{c.within: true, c.within + time.Second: false} {
			if no := (&webhooks.Call{Header: c.header, Body: []byte(body), At: now.Add(at)}).Authenticate(&x, []byte(c.secret)); (no == nil) != want {
				t.Errorf("%s after %v: %v", c.source, at, no)
			}
		}
	}
}

// If the header of a call is already wrong, the body is not read.
func TestAuthenticateHeaderBeforeBody(t *testing.T) {
	hex256 := signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, limpetv1.WebhookAlgorithm_WEBHOOK_ALGORITHM_SHA256, limpetv1.WebhookEncoding_WEBHOOK_ENCODING_HEX)
	ofSlack, ofStripe := signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK, 0, 0), signedWebhook(limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE, 0, 0)
	keyed := trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK, Auth: trigger.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "x-api-key"}}
	for _, c := range []struct {
		name   string
		of     trigger.Webhook
		header http.Header
		want   webhooks.Reason
	}{
		{"a signature of the body", hex256, newHeader("X-Signature", hexHMAC(body)), ""},
		{"no signature", hex256, http.Header{}, webhooks.MissingProof},
		{"a malformed signature", hex256, newHeader("X-Signature", "no hex"), webhooks.MalformedProof},
		{"an old signature", ofStripe, stripeHeader(now.Unix() - 601), webhooks.TooOld},
		{"Slack, which may send a challenge", ofSlack, http.Header{}, ""},
		{"a key", keyed, newHeader("X-Api-Key", key), ""},
		{"a wrong key", keyed, newHeader("X-Api-Key", "x"), webhooks.WrongProof},
	} {
		no := (&webhooks.Call{Header: c.header, At: now}).AuthenticateHeader(&c.of, []byte(key))
		if (no != nil) != (c.want != "") || no != nil && no.Reason != c.want {
			t.Errorf("%s: %+v, want %q", c.name, no, c.want)
		}
	}
}

func TestOnlySixteenSignaturesAreChecked(t *testing.T) {
	text := strings.Repeat(" v1,AAAA", 15) + " v1," + base64.StdEncoding.EncodeToString(computeHMAC(sha256.New, fmt.Sprintf("msg_1.%d.%s", now.Unix(), body)))
	many := strings.Repeat(",v1=00", 15) + ",v1=" + hexHMAC(fmt.Sprintf("%d.%s", now.Unix(), body))
	for more, want := range map[bool]webhooks.Reason{false: "", true: webhooks.WrongProof} {
		ofSvix, ofStripe := svixHeader(now.Unix()), newHeader("Stripe-Signature", fmt.Sprintf("t=%d%s", now.Unix(), many))
		ofSvix.Set("Svix-Signature", text)
		if more {
			ofSvix.Set("Svix-Signature", "v1,AAAA"+text)
			ofStripe.Set("Stripe-Signature", fmt.Sprintf("t=%d,v1=00%s", now.Unix(), many))
		}
		for source, header := range map[limpetv1.WebhookSource]http.Header{limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX: ofSvix, limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE: ofStripe} {
			x, secret := signedWebhook(source, 0, 0), key
			if source == limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX {
				secret = svixSecret
			}
			if no := (&webhooks.Call{Header: header, Body: []byte(body), At: now}).Authenticate(&x, []byte(secret)); (no != nil) != (want != "") || no != nil && no.Reason != want {
				t.Errorf("%s with a seventeenth signature, %t: got %+v", source, more, no)
			}
		}
	}
}

func TestShortSvixKeyIsRefused(t *testing.T) {
	for size, want := range map[int]bool{0: false, 15: false, 16: true} {
		raw := strings.Repeat("k", size)
		if got, err := webhooks.SvixKey("whsec_" + base64.StdEncoding.EncodeToString([]byte(raw))); (err == nil) != want || want && string(got) != raw {
			t.Errorf("a key of %d bytes returned %q, %v", size, got, err)
		}
	}
}
