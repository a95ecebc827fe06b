//! `DescribeConfigs`, `AlterConfigs` and `IncrementalAlterConfigs`.

use std::collections::BTreeMap;

use crate::broker::Broker;
use crate::kafka::{
    AlterConfigsRequest, AlterConfigsResource, AlterConfigsResult, AlterableConfig, ConfigSynonym,
    ConfiguredResource, CreatableConfig, DescribeConfigsRequest, DescribeConfigsResource,
    DescribeConfigsResponse, DescribeConfigsResult, DescribedConfig, ErrorCode,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use crate::metadata::config::Overrides;
use crate::metadata::{Change, Refusal, Topics, check_name, config, refuse};

/// Kafka's types of resources.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
/// Kafka's sources of a value.
const FROM_TOPIC: i8 = 1;
const FROM_BROKER: i8 = 4;
const FROM_DEFAULT: i8 = 5;
/// Kafka's operations on a setting.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

/// Lists the settings of topics, or of this broker.
pub(super) async fn describe(
    broker: &Broker,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let topics = broker.confirmed_topics().await;
    let results = request.resources.into_iter().map(|resource| {
        let DescribeConfigsResource { resource_type, resource_name, configuration_keys } = resource;
        let described = match resource_type {
            TOPIC => topics.clone().and_then(|topics| of_topic(broker, &topics, &resource_name)),
            BROKER => of_broker(broker, &resource_name),
            _ => refuse(ErrorCode::INVALID_REQUEST, "only topics and brokers have settings"),
        };
        let (error_code, error_message) = error_fields(&described);

        let keys = configuration_keys.unwrap_or_default();
        let mut configs = described.unwrap_or_default();
        configs.retain(|config| keys.is_empty() || keys.contains(&config.name));
        for config in configs.iter_mut().filter(|_| request.include_synonyms) {
            let DescribedConfig { name, value, config_source: source, .. } = config.clone();
            config.synonyms = vec![ConfigSynonym { name, value, source }];
        }
        DescribeConfigsResult { error_code, error_message, resource_type, resource_name, configs }
    });
    DescribeConfigsResponse { throttle_time_ms: 0, results: results.collect() }
}

/// Changes the settings of topics. Each topic gets all of its changes, or none.
pub(super) async fn alter(
    broker: &Broker,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let mut results = Vec::new();
    for resource in request.resources {
        let change = alteration(broker, &resource);
        let AlterConfigsResource { resource_type, resource_name, .. } = resource;
        let outcome = async { broker.change(&resource_name, change?, request.validate_only).await };
        let (error_code, error_message) = error_fields(&outcome.await);
        results.push(AlterConfigsResult {
            error_code,
            error_message,
            resource_type,
            resource_name,
        });
    }
    IncrementalAlterConfigsResponse { throttle_time_ms: 0, results }
}

/// Sets the given settings of topics, and resets all others.
pub(super) async fn replace(
    broker: &Broker,
    request: AlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let settings = config::all_settings(broker.replicas());
    let mut results = Vec::new();
    for ConfiguredResource { resource_type, resource_name, configs } in request.resources {
        let set = |CreatableConfig { name, value }| AlterableConfig { name, operation: SET, value };
        let mut configs: Vec<_> = configs.into_iter().map(set).collect();
        for setting in &settings {
            if configs.iter().all(|given| given.name != setting.name) {
                let name = setting.name.to_owned();
                configs.push(AlterableConfig { name, operation: DELETE, value: None });
            }
        }

        let resources = vec![AlterConfigsResource { resource_type, resource_name, configs }];
        let request =
            IncrementalAlterConfigsRequest { resources, validate_only: request.validate_only };
        results.extend(alter(broker, request).await.results);
    }
    IncrementalAlterConfigsResponse { throttle_time_ms: 0, results }
}

fn error_fields<T>(outcome: &Result<T, Refusal>) -> (ErrorCode, Option<String>) {
    match outcome {
        Ok(_) => (ErrorCode::NONE, None),
        Err(refusal) => (refusal.code, Some(refusal.message.clone())),
    }
}

fn entry(name: &str, value: String, config_source: i8) -> DescribedConfig {
    DescribedConfig {
        name: name.to_owned(),
        value: Some(value),
        read_only: config_source == FROM_BROKER,
        config_source,
        ..Default::default()
    }
}

fn of_topic(broker: &Broker, topics: &Topics, name: &str) -> Result<Vec<DescribedConfig>, Refusal> {
    check_name(name)?;
    Ok(with_defaults(broker, &topics.find(name)?.overrides))
}

/// Describes all settings of a topic that has these overrides.
pub(super) fn with_defaults(broker: &Broker, overrides: &Overrides) -> Vec<DescribedConfig> {
    let entries =
        config::all_settings(broker.replicas()).into_iter().map(|setting| {
            match overrides.get(setting.name) {
                Some(value) => entry(setting.name, value.clone(), FROM_TOPIC),
                None => entry(setting.name, setting.default, FROM_DEFAULT),
            }
        });
    entries.collect()
}

fn of_broker(broker: &Broker, name: &str) -> Result<Vec<DescribedConfig>, Refusal> {
    // The empty name stands for the defaults that were changed at run time.
    if name.is_empty() {
        return Ok(Vec::new());
    }
    if broker.host().id().is_none_or(|id| name.parse() != Ok(id.number())) {
        return refuse(ErrorCode::INVALID_REQUEST, "a broker describes only its own settings");
    }

    let options = broker.options();
    let values = [
        ("auto.create.topics.enable", options.auto_create_topics.to_string()),
        ("broker.id", name.to_owned()),
        ("default.replication.factor", broker.replicas().to_string()),
        ("delete.topic.enable", true.to_string()),
        ("num.partitions", options.default_partitions.to_string()),
        ("offsets.retention.minutes", (options.offsets_retention.as_secs() / 60).to_string()),
        ("producer.id.expiration.ms", options.partitions.producer_expiry.as_millis().to_string()),
    ];
    Ok(values.map(|(name, value)| entry(name, value, FROM_BROKER)).into())
}

fn alteration(broker: &Broker, resource: &AlterConfigsResource) -> Result<Change, Refusal> {
    if resource.resource_type != TOPIC {
        let message = "only topics can be altered; a broker takes its settings as flags";
        return refuse(ErrorCode::INVALID_REQUEST, message);
    }

    let settings = config::all_settings(broker.replicas());
    let mut values = BTreeMap::new();
    for given in &resource.configs {
        let setting = config::find(&settings, &given.name)?;
        let value = match given.operation {
            SET => Some(setting.check(given.value.as_deref())?),
            // The only policy that can be appended is already the whole list.
            APPEND if setting.name == "cleanup.policy" => {
                Some(setting.check(given.value.as_deref())?)
            }
            DELETE => None,
            _ => refuse(ErrorCode::INVALID_CONFIG, "a setting can only be set or deleted")?,
        };
        if values.insert(given.name.clone(), value).is_some() {
            return refuse(ErrorCode::INVALID_REQUEST, format!("{} is given twice", setting.name));
        }
    }
    Ok(Change::Configure(values))
}
