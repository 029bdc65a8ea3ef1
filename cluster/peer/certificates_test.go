package peer

import "testing"

// A client can send further certificates, as possible issuers of its own certificate. The standard check would try 100
// of them, which needs much processor time.
func TestOnlyOneCertificateIsAccepted(t *testing.T) {
	id, err := newIdentity("node-1", [][]byte{testKey})
	if err != nil {
		t.Fatal(err)
	}
	own := id.certificate.Certificate[0]
	if err := id.verifyCertificate([][]byte{own}, nil); err != nil {
		t.Errorf("got error %v for a node's certificate", err)
	}
	stranger, err := newIdentity("node-1", [][]byte{otherKey})
	if err != nil {
		t.Fatal(err)
	}
	for name, shown := range map[string][][]byte{
		"nothing": nil, "one more": {own, own}, "another key": stranger.certificate.Certificate, "garbage": {[]byte("x")},
	} {
		if id.verifyCertificate(shown, nil) == nil {
			t.Errorf("%s: got no error", name)
		}
	}
}
