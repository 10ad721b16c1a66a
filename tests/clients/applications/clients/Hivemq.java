// SPDX-License-Identifier: Apache-2.0

import static java.nio.charset.StandardCharsets.UTF_8;

import com.hivemq.client.mqtt.MqttGlobalPublishFilter;
import com.hivemq.client.mqtt.mqtt5.Mqtt5AsyncClient;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import com.hivemq.client.mqtt.mqtt5.message.publish.Mqtt5Publish;

/**
 * HiveMQ's client: PORT each|global FILTER... It prints what each callback gets, and publishes the payload again on "out/" and the
 * topic. The library chooses the Subscription Identifiers.
 */
public class Hivemq {
    public static void main(String[] arguments) throws Exception {
        Mqtt5AsyncClient client = Mqtt5Client.builder()
                .serverHost("127.0.0.1")
                .serverPort(Integer.parseInt(arguments[0]))
                // Without this the client never reconnects.
                .automaticReconnectWithDefaultConfig()
                .addConnectedListener(context -> System.out.println("connected"))
                .addDisconnectedListener(context -> System.out.println("closed " + context.getCause()))
                .buildAsync();
        boolean global = arguments[1].equals("global");
        if (global) {
            client.publishes(MqttGlobalPublishFilter.ALL, message -> echo(client, "global", message));
        }
        client.connect().get();
        for (int at = 2; at < arguments.length; at++) {
            String filter = arguments[at];
            var subscribe = client.subscribeWith().topicFilter(filter);
            (global ? subscribe.send() : subscribe.callback(message -> echo(client, filter, message)).send()).get();
        }
        System.out.println("subscribed");
        System.in.readAllBytes();
        System.exit(0);
    }

    static void echo(Mqtt5AsyncClient client, String callback, Mqtt5Publish message) {
        System.out.println("got " + callback + " " + message.getTopic() + " " + new String(message.getPayloadAsBytes(), UTF_8));
        client.publishWith().topic("out/" + message.getTopic()).payload(message.getPayloadAsBytes()).send();
    }
}
