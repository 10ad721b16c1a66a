// SPDX-License-Identifier: Apache-2.0

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.List;
import java.util.concurrent.Semaphore;
import org.eclipse.paho.client.mqttv3.*;
import org.eclipse.paho.client.mqttv3.persist.MemoryPersistence;

/**
 * A worker with Paho's MQTT 3 client, a persistent session and QoS 2: PORT ID FILTER FATAL... It throws at the payloads FATAL,
 * which makes Paho close the connection, and then connects again.
 */
public record PahoWorker(List<String> fatal, Semaphore losses) implements MqttCallback {
    public static void main(String[] arguments) throws Exception {
        var worker = new PahoWorker(List.of(arguments).subList(3, arguments.length), new Semaphore(0));
        var client = new MqttAsyncClient("tcp://127.0.0.1:" + arguments[0], arguments[1], new MemoryPersistence());
        var options = new MqttConnectOptions();
        options.setCleanSession(false);
        options.setMqttVersion(MqttConnectOptions.MQTT_VERSION_3_1_1);
        client.setCallback(worker);
        client.connect(options).waitForCompletion();
        client.subscribe(arguments[2], 2).waitForCompletion();
        System.out.println("subscribed");
        while (true) {
            worker.losses.acquire();
            // Paho's threads have to end first
            Thread.sleep(50);
            client.connect(options);
        }
    }

    public void messageArrived(String topic, MqttMessage message) {
        String job = new String(message.getPayload(), UTF_8).strip();
        if (fatal.contains(job)) {
            System.out.println("throws " + job);
            throw new IllegalArgumentException(job);
        }
        System.out.println("done " + job);
    }

    public void connectionLost(Throwable cause) {
        losses.release();
    }

    public void deliveryComplete(IMqttDeliveryToken token) {}
}
