# SPDX-License-Identifier: Apache-2.0
apiVersion: v2
name: corqtt
description: A clustered MQTT broker
type: application
version: 0.8.0
appVersion: "0.8.0"
keywords: [mqtt, broker, iot]
