<template>
  <div v-if="view" class="ac-card ac-node-header">
    <div class="ac-node-header-top">
      <span class="ac-letter-tile ac-large" :style="{ background: view.fill }">{{ view.letter }}</span>
      <div class="ac-node-header-name">
        <span class="ac-tags">
          <span :class="'ac-pill ac-tone-' + view.pill.tone"><Icon :name="view.pill.icon" />{{ view.pill.text }}</span>
          <span v-if="view.away" class="ac-pill ac-tone-plain"><Icon name="map-pin" />{{ t('status.away') }}</span>
          <span v-for="tag in view.tags" :key="tag" class="ac-tag">
            <Icon name="tag" />
            <bdi class="ac-truncate">{{ tag }}</bdi>
          </span>
        </span>
        <small class="ac-muted">{{ view.uptimeText }}</small>
      </div>
      <div class="ac-node-header-speeds">
        <span class="ac-down" :title="t('kpi.down')"><Icon name="arrow-down" />{{ speed(view.down) }}</span>
        <span class="ac-up" :title="t('kpi.up')"><Icon name="arrow-up" />{{ speed(view.up) }}</span>
        <small class="ac-muted">{{ view.lanText }}</small>
        <Slots :node="view" />
      </div>
      <div class="ac-node-header-actions">
        <button v-if="view.status === 'draining'" type="button" class="ac-button" @click="run('undrain')">
          <Icon name="play" />{{ t('node.undrain') }}
        </button>
        <button
          v-else
          type="button"
          class="ac-button"
          :disabled="view.offline"
          :title="t('node.drain_help')"
          @click="run('drain')"
        >
          <Icon name="inbox" />{{ t('node.drain') }}
        </button>
        <button type="button" class="ac-button" @click="run('limits')">
          <Icon name="sliders-horizontal" />{{ t('node.limits') }}
        </button>
        <Menu :items="menu" :label="t('node.menu', { name: view.name })" @pick="run" />
      </div>
    </div>
    <p v-if="view.problem" class="ac-warning">{{ translate(view.problem) }}</p>
    <p v-if="draining" class="ac-warning">{{ [draining, ...view.stop_warnings.map(translate)].join(' ') }}</p>
    <div class="ac-node-header-body">
      <LoadBars :node="view" />
      <dl class="ac-facts">
        <div v-for="fact in facts" :key="fact.name" :class="fact.wide && 'ac-wide-field'">
          <dt>{{ fact.name }}</dt>
          <dd :class="['ac-truncate', fact.mono && 'ac-mono']" :title="fact.text">{{ fact.text }}</dd>
        </div>
      </dl>
    </div>
    <section v-if="view.tag_origins.length" class="ac-node-section">
      <h2>{{ t('node_tag.title') }}</h2>
      <p v-for="[tag, origin] in view.tag_origins" :key="tag">
        <Icon name="tag" />
        <span><b><bdi>{{ tag }}</bdi>:</b> {{ translate(origin) }}</span>
      </p>
    </section>
    <section v-if="view.routes.length" class="ac-node-section">
      <h2>{{ t('route.title') }}</h2>
      <p v-for="route in view.routes" :key="route.text" :class="route.network === 'none' && 'ac-no-path'">
        <Icon :name="ROUTE_ICONS[route.network]" />
        <span><b>{{ translate(route.from) }}:</b> {{ translate(route.text) }}</span>
      </p>
    </section>
  </div>
  <div v-else-if="state.ready" class="ac-card ac-empty">
    <Icon name="server" />
    <b>{{ t('node.not_found') }}</b>
    <p>{{ t('node.not_found_text') }}</p>
    <a class="ac-button" :href="url('/nodes')">{{ t('nodes.back') }}</a>
  </div>
</template>
