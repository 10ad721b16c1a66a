// SPDX-License-Identifier: Apache-2.0

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.KafkaFuture;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclOperation;
import org.apache.kafka.common.acl.AclPermissionType;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.quota.ClientQuotaAlteration;
import org.apache.kafka.common.quota.ClientQuotaEntity;
import org.apache.kafka.common.resource.PatternType;
import org.apache.kafka.common.resource.ResourcePattern;
import org.apache.kafka.common.resource.ResourceType;

/** Kafka's admin client for kafka.py: one command per line, answered with "ok". One JVM serves all commands of a run. */
public class KafkaAdmin {
  public static void main(String[] arguments) throws Exception {
    try (var admin = Admin.create(Map.<String, Object>of("bootstrap.servers", arguments[0]))) {
      var input = new BufferedReader(new InputStreamReader(System.in));
      for (String line; (line = input.readLine()) != null; ) {
        run(admin, line.split(" ")).get();
        System.out.println("ok");
      }
    }
  }

  private static KafkaFuture<Void> run(Admin admin, String[] words) {
    String topic = words[1];
    switch (words[0]) {
      case "create": // TOPIC PARTITIONS [KEY VALUE]...
        var settings = new HashMap<String, String>();
        for (int at = 3; at < words.length; at += 2) {
          settings.put(words[at], words[at + 1]);
        }
        var created = new NewTopic(topic, Integer.parseInt(words[2]), (short) 1).configs(settings);
        return admin.createTopics(List.of(created)).all();
      case "set": // TOPIC KEY VALUE
        var setting = new AlterConfigOp(new ConfigEntry(words[2], words[3]), AlterConfigOp.OpType.SET);
        var configured = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        return admin.incrementalAlterConfigs(Map.of(configured, List.of(setting))).all();
      case "grow": // TOPIC PARTITIONS
        return admin.createPartitions(Map.of(topic, NewPartitions.increaseTo(Integer.parseInt(words[2])))).all();
      case "move": // TOPIC BROKER...: partition 0 gets these brokers as its replicas
        var replicas = new NewPartitionReassignment(Arrays.stream(words).skip(2).map(Integer::valueOf).toList());
        return admin.alterPartitionReassignments(Map.of(new TopicPartition(topic, 0), Optional.of(replicas))).all();
      case "allow": // TOPIC USER OPERATION: from then on nothing else is allowed on the topic
        return allow(admin, ResourceType.TOPIC, words);
      case "allow-on-cluster": // kafka-cluster USER OPERATION: the same for the cluster
        return allow(admin, ResourceType.CLUSTER, words);
      case "quota": // CLIENT-ID KEY [VALUE]: without a value the quota is removed
        var client = new ClientQuotaEntity(Map.of(ClientQuotaEntity.CLIENT_ID, words[1]));
        var change = new ClientQuotaAlteration.Op(words[2], words.length > 3 ? Double.valueOf(words[3]) : null);
        return admin.alterClientQuotas(List.of(new ClientQuotaAlteration(client, List.of(change)))).all();
      default:
        throw new IllegalArgumentException("unknown command " + words[0]);
    }
  }

  private static KafkaFuture<Void> allow(Admin admin, ResourceType type, String[] words) {
    var resource = new ResourcePattern(type, words[1], PatternType.LITERAL);
    var operation = AclOperation.fromString(words[3]);
    var entry = new AccessControlEntry("User:" + words[2], "*", operation, AclPermissionType.ALLOW);
    return admin.createAcls(List.of(new AclBinding(resource, entry))).all();
  }
}
