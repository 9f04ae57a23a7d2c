// Reads certificate requests as Kubernetes does, and prints what a certificate would say.
//
// Each line of the input is the Base64 of one `spec.request`; each line of the output is what it says, or null. Before
// them comes a request as a kubelet makes it.
package main

import (
	"bufio"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"net"
	"os"
)

type seen struct {
	Organizations []string `json:"organizations"`
	CommonName    string   `json:"commonName"`
	// How many parts the subject has.
	Parts     int      `json:"parts"`
	Names     []string `json:"names"`
	Addresses []net.IP `json:"addresses"`
	// E-mail addresses and URIs.
	Others int `json:"others"`
}

// As ParseCSR of k8s.io/kubernetes/pkg/apis/certificates.
func parse(text []byte) (*x509.CertificateRequest, error) {
	block, _ := pem.Decode(text)
	if block == nil || block.Type != "CERTIFICATE REQUEST" {
		return nil, errors.New("no certificate request")
	}
	return x509.ParseCertificateRequest(block.Bytes)
}

func see(text []byte) *seen {
	request, err := parse(text)
	if err != nil {
		return nil
	}
	subject := request.Subject
	others := len(request.EmailAddresses) + len(request.URIs)
	return &seen{subject.Organization, subject.CommonName, len(subject.Names), request.DNSNames, request.IPAddresses, others}
}

func kubelets() []byte {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	check(err)
	template := &x509.CertificateRequest{
		Subject:     pkix.Name{CommonName: "system:node:cp-1", Organization: []string{"system:nodes"}},
		DNSNames:    []string{"cp-1"},
		IPAddresses: []net.IP{net.ParseIP("10.0.0.2"), net.ParseIP("fd00::2")},
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	check(err)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	output := bufio.NewWriter(os.Stdout)
	answers := json.NewEncoder(output)
	check(answers.Encode(kubelets()))
	lines := bufio.NewScanner(os.Stdin)
	lines.Buffer(nil, 1<<20)
	for lines.Scan() {
		text, err := base64.StdEncoding.DecodeString(lines.Text())
		check(err)
		check(answers.Encode(see(text)))
	}
	check(lines.Err())
	check(output.Flush())
}
