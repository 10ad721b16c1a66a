// SPDX-License-Identifier: Apache-2.0

// The clients of `corqtt-bench stresser`, written with paho.mqtt.golang like those of mqtt-stresser.
//
// The program reads a plan as JSON from stdin, and writes a JSON array with one outcome per client to stdout.
// bench/src/paho.rs builds and runs it.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

// The time that mqtt-stresser gives paho to disconnect. It counts as publishing time.
const quiesceMillis = 5

type plan struct {
	URL string `json:"url"`
	// Part of every client id and topic, so that runs on the same broker do not meet.
	Run         string        `json:"run"`
	Clients     int           `json:"clients"`
	Messages    int           `json:"messages"`
	RampUpSize  int           `json:"rampup_size"`
	RampUpDelay time.Duration `json:"rampup_delay_ns"`
	// The longest wait for one answer or one message.
	Patience time.Duration `json:"patience_ns"`
	// {n} stands for the number of the connection.
	User     string `json:"user"`
	Password string `json:"password"`
	CA       string `json:"ca"`

	tls *tls.Config
}

type outcome struct {
	Published int `json:"published"`
	Received  int `json:"received"`
	// From before the first PUBLISH until the publisher has disconnected.
	Publishing time.Duration `json:"publishing_ns"`
	// From then until the last message is received.
	Receiving time.Duration `json:"receiving_ns"`
	Error     string        `json:"error,omitempty"`
}

func main() {
	log.SetFlags(0)
	var p plan
	if err := json.NewDecoder(os.Stdin).Decode(&p); err != nil {
		log.Fatalf("cannot read the plan: %v", err)
	}
	if p.CA != "" {
		p.tls = trust(p.CA)
	}
	outcomes := make([]outcome, p.Clients)
	var clients sync.WaitGroup
	for number := range outcomes {
		if number > 0 && number%p.RampUpSize == 0 {
			time.Sleep(p.RampUpDelay)
		}
		clients.Add(1)
		go func() {
			defer clients.Done()
			if err := p.runClient(number, &outcomes[number]); err != nil {
				outcomes[number].Error = err.Error()
			}
		}()
	}
	clients.Wait()
	if err := json.NewEncoder(os.Stdout).Encode(outcomes); err != nil {
		log.Fatalf("cannot write the outcomes: %v", err)
	}
}

func trust(path string) *tls.Config {
	text, err := os.ReadFile(path)
	if err != nil {
		log.Fatalf("cannot read --ca: %v", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		log.Fatalf("%s holds no CA certificate", path)
	}
	return &tls.Config{RootCAs: roots, ServerName: "localhost"}
}

// A client has two connections: one subscribes to the client's topic, and the other publishes to it.
func (p *plan) runClient(number int, result *outcome) error {
	topic := fmt.Sprintf("internal/mqtt-stresser/bench/worker%d-%s", number, p.Run)
	subscriber, err := p.connect(2 * number)
	if err != nil {
		return err
	}
	defer subscriber.Disconnect(quiesceMillis)

	// Unbuffered, as in mqtt-stresser: paho takes up the deliveries only when publishing is over.
	inbox, ended := make(chan string), make(chan struct{})
	deliver := func(_ mqtt.Client, message mqtt.Message) {
		select {
		case inbox <- string(message.Payload()):
		case <-ended:
		}
	}
	if err := p.await("SUBSCRIBE", subscriber.Subscribe(topic, 0, deliver)); err != nil {
		return err
	}
	defer func() {
		close(ended)
		// Part of the broker's work, but not of the result: the bare relay does not know UNSUBSCRIBE.
		subscriber.Unsubscribe(topic).WaitTimeout(p.Patience)
	}()

	if err := p.publish(2*number+1, topic, result); err != nil {
		return err
	}
	return p.receive(inbox, result)
}

func (p *plan) publish(connection int, topic string, result *outcome) error {
	publisher, err := p.connect(connection)
	if err != nil {
		return err
	}
	began := time.Now()
	for result.Published < p.Messages && err == nil {
		if err = p.await("PUBLISH", publisher.Publish(topic, 0, false, payload(result.Published))); err == nil {
			result.Published++
		}
	}
	publisher.Disconnect(quiesceMillis)
	result.Publishing = time.Since(began)
	return err
}

func (p *plan) receive(inbox <-chan string, result *outcome) error {
	began := time.Now()
	// A ticker, because resetting a timer for each message would add to the measured time.
	watchdog, seen := time.NewTicker(p.Patience), 0
	defer watchdog.Stop()
	for result.Received < p.Messages {
		select {
		case text := <-inbox:
			if text != payload(result.Received) {
				return errors.New("a message was lost, duplicated or out of order")
			}
			result.Received++
		case <-watchdog.C:
			if result.Received == seen {
				return fmt.Errorf("messages were lost: none arrived for %v", p.Patience)
			}
			seen = result.Received
		}
	}
	result.Receiving = time.Since(began)
	return nil
}

// About as long as a payload of mqtt-stresser.
func payload(sequence int) string {
	return "message no. " + strconv.Itoa(sequence)
}

func (p *plan) connect(connection int) (mqtt.Client, error) {
	options := mqtt.NewClientOptions().
		AddBroker(p.URL).
		SetClientID(fmt.Sprintf("stresser-%d-%s", connection, p.Run)).
		SetUsername(strings.ReplaceAll(p.User, "{n}", strconv.Itoa(connection))).
		SetPassword(p.Password).
		SetTLSConfig(p.tls).
		SetAutoReconnect(false)
	client := mqtt.NewClient(options)
	return client, p.await("CONNECT", client.Connect())
}

func (p *plan) await(packet string, token mqtt.Token) error {
	if !token.WaitTimeout(p.Patience) {
		return fmt.Errorf("%s took more than %v", packet, p.Patience)
	}
	if err := token.Error(); err != nil {
		return fmt.Errorf("%s failed: %w", packet, err)
	}
	return nil
}
