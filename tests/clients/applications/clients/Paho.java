// SPDX-License-Identifier: Apache-2.0

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import org.eclipse.paho.mqttv5.client.*;
import org.eclipse.paho.mqttv5.client.persist.MemoryPersistence;
import org.eclipse.paho.mqttv5.common.*;
import org.eclipse.paho.mqttv5.common.packet.MqttProperties;

/**
 * Paho's MQTT 5 client: PORT MODE FILTER... It prints what each callback gets. MODE has "each" or "global", and perhaps
 * "identifiers" and "aliases".
 */
public class Paho implements MqttCallback {
    public static void main(String[] arguments) throws Exception {
        String mode = arguments[1];
        var client = new MqttAsyncClient("tcp://127.0.0.1:" + arguments[0], "", new MemoryPersistence());
        var options = new MqttConnectionOptions();
        if (mode.contains("aliases")) {
            options.setTopicAliasMaximum(10);
        }
        client.setCallback(new Paho());
        client.connect(options).waitForCompletion();
        for (int at = 2; at < arguments.length; at++) {
            String filter = arguments[at];
            MqttSubscription[] subscription = {new MqttSubscription(filter, 1)};
            var properties = new MqttProperties();
            // Paho sends the single identifier, and files a listener under the first of the list, where 0 means none.
            properties.setSubscriptionIdentifiers(List.of(mode.contains("identifiers") ? at : 0));
            if (mode.contains("identifiers")) {
                properties.setSubscriptionIdentifier(at);
            }
            if (mode.contains("global")) {
                client.subscribe(subscription, null, null, properties).waitForCompletion();
            } else {
                IMqttMessageListener listener = (topic, message) -> print(filter, topic, message);
                client.subscribe(subscription, null, null, listener, properties).waitForCompletion();
            }
        }
        System.out.println("subscribed");
        System.in.readAllBytes();
        System.exit(0);
    }

    static void print(String callback, String topic, MqttMessage message) {
        System.out.println("got " + callback + " " + topic + " " + new String(message.getPayload(), UTF_8));
    }

    public void messageArrived(String topic, MqttMessage message) {
        print("global", topic, message);
    }

    public void disconnected(MqttDisconnectResponse response) {
        System.out.println("closed " + response);
    }

    public void mqttErrorOccurred(MqttException error) {
        System.out.println("error " + error);
    }

    public void connectComplete(boolean reconnect, String server) {}

    public void deliveryComplete(IMqttToken token) {}

    public void authPacketArrived(int reasonCode, MqttProperties properties) {}
}
