// Command go verifies certificate chains with Go's crypto/x509, for differential.rs.
//
// It reads one JSON request per line from standard input, and prints one verdict per line.
package main

import (
	"cmp"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"io"
	"log"
	"net/url"
	"os"
)

type request struct {
	Trusted string   // The trusted CAs, in PEM.
	Sent    string   // The leaf and its intermediates, in PEM.
	Hosts   []string // The hosts to match against the leaf.
	URIs    []string // The URIs that detcd found, to be normalized like Go's own.
}

type identity struct {
	CommonName    string   `json:"common_name"`
	URIs          []string `json:"uris"`
	DNSNames      []string `json:"dns_names"`
	Addresses     []string `json:"addresses"`
	MatchingHosts []string `json:"matching_hosts"`
}

type verdict struct {
	Error          *string   `json:"error"`    // Null if the chain is valid.
	Identity       *identity `json:"identity"` // Null if the leaf cannot be parsed.
	NormalizedURIs []string  `json:"normalized_uris"`
}

func main() {
	input := json.NewDecoder(os.Stdin)
	output := json.NewEncoder(os.Stdout)
	for {
		var next request
		if err := input.Decode(&next); err == io.EOF {
			return
		} else if err != nil {
			log.Fatal(err)
		}

		if err := output.Encode(judge(next)); err != nil {
			log.Fatal(err)
		}
	}
}

func judge(r request) verdict {
	result := verdict{NormalizedURIs: []string{}}
	for _, text := range r.URIs {
		if uri, err := url.Parse(text); err == nil {
			result.NormalizedURIs = append(result.NormalizedURIs, uri.String())
		}
	}

	block, intermediates := pem.Decode([]byte(r.Sent))
	leaf, err := x509.ParseCertificate(block.Bytes)
	if err == nil {
		result.Identity = identify(leaf, r.Hosts)
		err = verify(leaf, intermediates, []byte(r.Trusted))
	}
	if err != nil {
		message := err.Error()
		result.Error = &message
	}
	return result
}

func identify(leaf *x509.Certificate, hosts []string) *identity {
	found := identity{leaf.Subject.CommonName, []string{}, []string{}, []string{}, []string{}}
	found.DNSNames = append(found.DNSNames, leaf.DNSNames...)
	for _, uri := range leaf.URIs {
		found.URIs = append(found.URIs, uri.String())
	}
	for _, address := range leaf.IPAddresses {
		found.Addresses = append(found.Addresses, address.String())
	}
	for _, host := range hosts {
		if leaf.VerifyHostname(host) == nil {
			found.MatchingHosts = append(found.MatchingHosts, host)
		}
	}
	return &found
}

// verify fails if any certificate is malformed, as etcd and crypto/tls do. It reports a parse error
// only if there is no valid chain without that certificate, since an unused one grants nothing.
func verify(leaf *x509.Certificate, intermediates, trusted []byte) error {
	sent, sentErr := pool(intermediates)
	roots, rootsErr := pool(trusted)
	parseErr := cmp.Or(sentErr, rootsErr)

	if _, err := leaf.Verify(x509.VerifyOptions{Intermediates: sent, Roots: roots}); err != nil {
		return cmp.Or(parseErr, err)
	}
	if parseErr != nil {
		return errors.New("an unused certificate is malformed")
	}
	return nil
}

// pool returns the well-formed certificates, and the error of the first malformed one.
func pool(file []byte) (*x509.CertPool, error) {
	result := x509.NewCertPool()
	var firstErr error
	for block, rest := pem.Decode(file); block != nil; block, rest = pem.Decode(rest) {
		if certificate, err := x509.ParseCertificate(block.Bytes); err != nil {
			firstErr = cmp.Or(firstErr, err)
		} else {
			result.AddCert(certificate)
		}
	}
	return result, firstErr
}
