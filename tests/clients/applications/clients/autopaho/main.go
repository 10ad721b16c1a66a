// SPDX-License-Identifier: Apache-2.0

// An autopaho client: PORT MODE FILTER... It prints what each callback gets.
// MODE has "each" or "global", and perhaps "identifiers".
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/url"
	"os"
	"strings"

	"github.com/eclipse/paho.golang/autopaho"
	"github.com/eclipse/paho.golang/paho"
)

func printer(callback string) paho.MessageHandler {
	return func(message *paho.Publish) { fmt.Printf("got %s %s %s\n", callback, message.Topic, message.Payload) }
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	mode, filters, ctx := os.Args[2], os.Args[3:], context.Background()
	router := paho.NewStandardRouterWithDefault(printer("global"))
	route := func(received paho.PublishReceived) (bool, error) {
		router.Route(received.Packet.Packet())
		return true, nil
	}
	client, err := autopaho.NewConnection(ctx, autopaho.ClientConfig{
		ServerUrls:   []*url.URL{{Scheme: "mqtt", Host: "127.0.0.1:" + os.Args[1]}},
		ClientConfig: paho.ClientConfig{OnPublishReceived: []func(paho.PublishReceived) (bool, error){route}},
	})
	check(err)
	check(client.AwaitConnection(ctx))
	for at, filter := range filters {
		subscribe := &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: filter, QoS: 1}}}
		if strings.Contains(mode, "each") {
			router.RegisterHandler(filter, printer(filter))
		}
		if strings.Contains(mode, "identifiers") {
			identifier := at + 1
			subscribe.Properties = &paho.SubscribeProperties{SubscriptionIdentifier: &identifier}
		}
		_, err = client.Subscribe(ctx, subscribe)
		check(err)
	}
	fmt.Println("subscribed")
	_, err = io.Copy(io.Discard, os.Stdin)
	check(err)
}
