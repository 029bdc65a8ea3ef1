package tlsfiles

import (
	"bytes"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"

	"github.com/limpet-dev/limpet/internal/host/textfile"
)

// toPEM returns the content of a file in the form that [pem.Decode] reads. It converts DER files and Windows text, and
// removes indentation, which stays when a certificate is copied from a YAML file.
func toPEM(raw []byte) []byte {
	if bytes.HasPrefix(raw, []byte{derSequence}) {
		if _, err := x509.ParseCertificate(raw); err == nil {
			return encodePEM("CERTIFICATE", raw)
		}
		if isKey(raw) {
			return encodePEM("PRIVATE KEY", raw)
		}
	}
	lines := bytes.Split(textfile.Convert(raw), []byte("\n"))
	for i, line := range lines {
		lines[i] = bytes.TrimSpace(line)
	}
	return bytes.Join(lines, []byte("\n"))
}

// derSequence is the first byte of certificates, keys and PKCS #12 files in DER format.
const derSequence = 0x30

func encodePEM(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}

// isKey reports whether the data is a private key in one of the formats that [tls.X509KeyPair] reads.
func isKey(der []byte) bool {
	_, err8 := x509.ParsePKCS8PrivateKey(der)
	_, err1 := x509.ParsePKCS1PrivateKey(der)
	_, errEC := x509.ParseECPrivateKey(der)
	return err8 == nil || err1 == nil || errEC == nil
}

// pemBlocks returns the blocks of a PEM file.
func pemBlocks(raw []byte) (out []*pem.Block) {
	for block, rest := pem.Decode(raw); block != nil; block, rest = pem.Decode(rest) {
		out = append(out, block)
	}
	return out
}

// parseCertificates returns the certificates in the content of a PEM file.
func parseCertificates(setting, file string, raw []byte) ([]*x509.Certificate, error) {
	var out []*x509.Certificate
	begun := bytes.Count(raw, []byte("-----BEGIN CERTIFICATE-----"))
	for _, block := range pemBlocks(raw) {
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, &FileError{setting, file, fmt.Sprintf("could not read certificate %d in the file: %v", len(out)+1, err)}
		}
		out = append(out, c)
	}
	if len(out) != begun { // the library skips damaged and incomplete blocks
		return nil, &FileError{setting, file, fmt.Sprintf("the file contains %d certificates, but only %d can be read; write the complete file again", begun, len(out))}
	}
	if len(out) == 0 {
		return nil, &FileError{setting, file, "must be a PEM file with a certificate, but " + describeContent(raw)}
	}
	return out, nil
}

// checkKey returns what is wrong with a key file, or "" if it contains a key that is not encrypted.
func checkKey(raw []byte) string {
	for _, block := range pemBlocks(raw) {
		switch {
		case !strings.HasSuffix(block.Type, "PRIVATE KEY"):
		case block.Type == "ENCRYPTED PRIVATE KEY", strings.Contains(block.Headers["Proc-Type"], "ENCRYPTED"):
			return "the key is encrypted with a password; remove the password with `openssl pkey -in FILE -out NEWFILE`"
		case block.Type == "OPENSSH PRIVATE KEY":
			return "must be the key of a certificate, but this is an SSH key"
		default:
			return ""
		}
	}
	return "must be a PEM file with a private key, but " + describeContent(raw)
}

// describeContent describes the content of a file that lacks a certificate or a key.
func describeContent(raw []byte) string {
	found := pemBlocks(raw)
	switch {
	case len(bytes.TrimSpace(raw)) == 0:
		return "the file is empty"
	case raw[0] == derSequence && !bytes.Contains(raw, []byte("-----BEGIN")):
		return "this is another format; to convert a PKCS #12 file (.pfx or .p12), use `openssl pkcs12 -in FILE -out NEWFILE -nodes`"
	case len(found) == 0:
		return "contains none"
	case strings.HasSuffix(found[0].Type, "PRIVATE KEY"):
		return "contains a private key; check that the files of the certificate and the key are not exchanged"
	case found[0].Type == "CERTIFICATE":
		return "contains a certificate; check that the files of the certificate and the key are not exchanged"
	}
	return "contains a block of the type " + found[0].Type
}
