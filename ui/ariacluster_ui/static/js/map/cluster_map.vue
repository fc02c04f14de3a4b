<template>
  <section :class="'ac-card ac-map ac-map-' + size" :aria-label="t('map.title')">
    <div class="ac-card-head">
      <h2>{{ t('map.title') }}</h2>
      <small v-if="nodes.length">{{ leader ? t('map.leader', { name: leader.name }) : t('map.no_leader') }}</small>
      <span v-if="tolerance" :class="'ac-pill ac-tone-' + tolerance.tone" :title="t('map.may_fail_help')">
        <Icon name="shield" />{{ tolerance.text }}
      </span>
    </div>
    <div v-if="nodes.length" class="ac-map-grid">
      <div class="ac-map-internet" :style="{ gridRow: '1 / ' + layout.lastLine }">
        <Icon name="globe" />
        <span>{{ t('map.internet') }}</span>
      </div>
      <a
        v-for="node in nodes"
        :key="node.id"
        :href="url('/nodes/' + node.id)"
        :class="['ac-map-node', node.offline && 'ac-map-offline', node.leader && 'ac-map-leader']"
        :style="[rowOf(node.id), { '--node': node.fill }]"
      >
        <span class="ac-map-title">
          <b class="ac-truncate" :title="node.name"><bdi>{{ node.name }}</bdi></b>
          <span v-if="node.leader" class="ac-pill ac-tone-gold" :title="t('map.leader_help')">
            <Icon name="crown" />{{ t('status.leader') }}
          </span>
          <span v-else-if="node.role !== 'learner'" class="ac-pill" :title="t('map.voter_help')">
            {{ t('map.voter') }}
          </span>
          <span v-if="isUnusual(node)" :class="'ac-pill ac-tone-' + node.pill.tone">
            <Icon :name="node.pill.icon" />{{ node.pill.text }}
          </span>
        </span>
        <span v-if="!node.offline" class="ac-map-meters">
          <span v-for="meter in metersOf(node)" :key="meter.name" :class="'ac-tone-' + meter.tone">
            <small>{{ meter.name }}</small>
            {{ meter.value }}
            <span class="ac-bar"><i :style="{ width: meter.percent + '%' }"></i></span>
          </span>
        </span>
        <span v-if="node.tags.length" class="ac-tags" :title="node.tags.join(', ')">
          <bdi v-for="tag in node.tags" :key="tag" class="ac-tag ac-truncate">{{ tag }}</bdi>
        </span>
      </a>
      <div v-if="layout.rows.clients" class="ac-map-node ac-map-clients" :style="rowOf('clients')">
        <span class="ac-map-title"><Icon name="monitor" /><b>{{ t('map.clients') }}</b></span>
      </div>
      <a
        v-for="link in layout.links"
        :key="link.kind + link.source + link.target"
        :href="url(link.page)"
        :class="['ac-map-link', 'ac-map-' + link.kind, link.to < link.from && 'ac-map-upwards']"
        :style="styleOf(link)"
        :aria-label="link.description"
        :title="link.description"
      >
        <span>{{ link.label }}</span>
      </a>
    </div>
  </section>
</template>
